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
expect history "restart of [n1, n2, n3] failed: timed out after 90 s waiting for n2: its agent is unreachable" within 60s
expect serving within 1s
start n2
expect rule all within 30s
end
