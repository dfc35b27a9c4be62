# With failure detection at 12 s, no stall of 10 s on the primary's host begins a term.
cluster n1 n2 n3 durability quorum
lead n1
detection 12000
wait 1s
write w1
freeze n1 postmaster for 10s
expect term 1 for 14s
freeze n1 agent for 10s
expect term 1 for 14s
freeze n1 guard for 10s
expect term 1 for 14s
write w2
expect term 1 leader n1
