# A switchover waits for a checkpoint that takes two minutes, and goes to the member that was named.
cluster n1 n2 n3 durability quorum
lead n1
write w1
slow n1 checkpoint 120s
switchover n3
wait 60s
write w2
expect term 2 leader n3 within 70s
expect durable w2
