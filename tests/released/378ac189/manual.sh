# The commands that are new in the manual of 0.4.0. Lines that end with "# added" prepare files, wait, or cause a failure.

# docs/eureka.md, with one member
quorate serve --eureka-listen 127.0.0.1:18761 2> quorate.log &
quorate put /greeting hello # added
curl -fsS --retry 3 http://127.0.0.1:18761/eureka/apps/ORDERS -H 'Content-Type: application/json' -d '{"instance": {
    "app": "ORDERS", "instanceId": "orders-1", "vipAddress": "orders", "hostName": "host-1", "ipAddr": "10.0.0.7",
    "port": {"$": 8080, "@enabled": true}, "dataCenterInfo": {"name": "MyOwn"}}}'
curl -fsS -X PUT http://127.0.0.1:18761/eureka/apps/ORDERS/orders-1
curl -fsS -w '\n' -H 'Accept: application/json' http://127.0.0.1:18761/eureka/apps/ORDERS
quorate service list
curl -fsS -X PUT 'http://127.0.0.1:18761/eureka/apps/ORDERS/orders-1/status?value=OUT_OF_SERVICE'
curl -fsS -X DELETE http://127.0.0.1:18761/eureka/apps/ORDERS/orders-1/status

# docs/hosts.md
quorate service register orders orders-7 --host web-7 --address 10.0.0.7 --port 8080 --permanent
quorate host list
quorate host maintenance on web-7 --note 'new disk'
quorate host show web-7
quorate host maintenance off web-7
quorate host remove web-7
quorate host alias 10.0.0.8 web-8
quorate host alias 10.0.0.8 --remove
quorate host configure --proxies 10.0.9.0/24
quorate host configure --proxies ''

# docs/agent.md
mkdir services.d
echo 'service { name = "web" port = 8080 check { ttl = "10m" } }' > services.d/web.hcl
quorate agent --name web-1 --data-dir agent --config-dir services.d --listen 127.0.0.1:8500 --dns-listen 127.0.0.1:8600 2> agent.log &
curl -fs --retry 6 --retry-connrefused -X PUT http://127.0.0.1:8500/v1/agent/check/pass/service:web
quorate wait service web # added
curl -fs 'http://127.0.0.1:8500/v1/health/service/web?passing' | grep -o '"Node":"web-1"' | uniq
quorate host show web-1
curl -fsS -X PUT http://127.0.0.1:8500/v1/catalog/register \
    -d '{"Node": "db-1", "Address": "10.0.0.9", "NodeMeta": {"rack": "a"}, "Service": {"Service": "db", "Port": 5432}}'
curl -fsS -X PUT http://127.0.0.1:8500/v1/catalog/deregister -d '{"Node": "db-1"}'

# docs/monitoring.md. The rows of the first two depend on the load of the moment.
quorate top > /dev/null
quorate top /orders/ --depth 1 --by bytes --window 500ms > /dev/null
quorate top --by size

# docs/operations.md
quorate upgrade finish

# docs/observers.md
S='--name standby --data-dir d4 --listen 127.0.0.1:42379 --peer-listen 127.0.0.1:42380 --join 127.0.0.1:2379 --observer'
quorate serve $S &
quorate --endpoints 127.0.0.1:42379 get /greeting
quorate member list
