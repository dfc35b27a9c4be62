# The leader's server dies while it writes a checkpoint for a switchover: a failover it is then, and nothing is lost.
cluster n1 n2 n3 durability quorum
lead n1
write w1
maybe switchover n2
wait 40ms
kill n1 postmaster
expect term 2 within 3s
expect leader n1|n2|n3 within 9s
expect durable w1
write w2
expect rule all within 30s
end
