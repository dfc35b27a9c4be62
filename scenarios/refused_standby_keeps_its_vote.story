# A primary that refuses the only standby would refuse a clone too, so the standby stays eligible.
cluster n1 n2 witness w durability async
lead n1
write w1
wait 1s
obstruct n2 login
expect voter n2 for 180s
kill n1
expect leader n2 within 15s
expect durable w1
