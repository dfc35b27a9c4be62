# A standby is taken out just as the leader dies: the next leader has nobody else to wait for, so it stays until there is.
cluster n1 n2 n3 durability quorum
lead n1
write w1
kill n1
remove n2
expect leader n3 within 10s
expect rule n2 within 10s
write w2
start n1
expect rule n1 within 60s
expect durable w1
expect durable w2
end
