# A standby that dies while it restarts: the others go on serving, and the rest is given up with
# the reason, as its new settings or programs may be to blame.
cluster n1 n2 n3 durability quorum
lead n1
load 4 40ms
when restart:2 n2 kill n2
restart
expect serving within 2s
expect serving for 3s
expect term 1 leader n1 for 60s
expect history "the restart of n1, n2, n3 was given up: it was the turn of n2 for 90 s, and its agent is not heard" within 60s
expect serving within 1s
start n2
expect rule all within 30s
end
