# After a power loss every server needs five minutes of recovery. One election is enough, and the standbys recover alongside the primary.
cluster n1 n2 n3 durability quorum
lead n1
write w1
slow n1 replay 300s
slow n2 replay 300s
slow n3 replay 300s
kill n1 for 3s
kill n2 for 3s
kill n3 for 3s
wait 100s
crash leader agent
expect term 2 leader n1|n2|n3 within 220s
expect durable w1
expect rule all within 400s
