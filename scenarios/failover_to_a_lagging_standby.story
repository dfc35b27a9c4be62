# The named standby lacks WAL that the other standby has. It fetches that WAL and is promoted.
cluster n1 n2 n3 durability quorum
lead n1
obstruct n3 login
write w1
wait 500ms
failover n3
expect accepted
expect term 2 leader n3 within 8s
expect durable w1
