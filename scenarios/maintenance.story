# A standby under maintenance: no commit waits for it, it does not lead, and it comes back.
cluster n1 n2 n3 durability quorum
lead n1
load 4 40ms
maintenance n2 on
expect rule n3 within 5s
# With the other standby too, nobody would acknowledge.
maintenance n3 on
expect refused TAN0125
kill n2
expect term 1 leader n1 for 5s
expect serving within 1s
start n2
expect rule n3 for 3s
# The leader fails meanwhile: n3 takes over, and writes go on as soon as somebody acknowledges.
kill n1
expect history "n3 elected" within 5s
start n1
expect rule n1 within 20s
expect serving within 5s
maintenance n2 off
expect rule n1 n2 within 20s
# Of the leader: another takes over first.
maintenance n3 on
expect leader n1|n2 within 5s
expect history "maintenance of n3 began" within 5s
expect serving within 5s
end
