# Detection is shortened just before durability becomes async. The change completes, and the primary
# that is then cut off is fenced by the new lease.
cluster n1 n2 n3 durability quorum
lead n1
detection 60000
wait 2s
write w1
detection 500
wait 100ms
durability async
expect rule nobody within 5s
cut n1
expect term 2 leader n2|n3 within 20s
wait 10s
end
