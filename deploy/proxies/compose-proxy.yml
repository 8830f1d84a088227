# The configuration of the Compose cluster's HAProxy. Both files proxy-port.yml extend this one, and ../docker-compose.yml
# extends one of those.

services:
  proxy:
    # Unlike a mounted file, a variable needs no permissions on the host, and `up` notices when it changes.
    entrypoint:
      - sh
      - -ec
      - |
        printenv WATCHDOG >/tmp/watchdog.lua
        printenv CONFIG REDIS_CONFIG >/tmp/haproxy.cfg
        exec haproxy -db -f /tmp/haproxy.cfg
    environment:
      CONFIG: |
        global
            fd-hard-limit 50000             # Docker may allow a billion files, and HAProxy reserves memory for each
            hard-stop-after 5s              # streams of events never end
            tune.bufsize 65536              # room for the longest key, query and headers
            # HAProxy writes names in lower case, but scripts may grep for them as the manual spells them.
            h1-case-adjust cache-control Cache-Control
            h1-case-adjust content-encoding Content-Encoding
            h1-case-adjust content-length Content-Length
            h1-case-adjust content-type Content-Type
            h1-case-adjust etag ETag
            h1-case-adjust last-modified Last-Modified
            h1-case-adjust retry-after Retry-After
            h1-case-adjust server-timing Server-Timing
            h1-case-adjust x-zephyr-authority X-Zephyr-Authority
            h1-case-adjust x-zephyr-coordinator X-Zephyr-Coordinator
            h1-case-adjust x-zephyr-hinted X-Zephyr-Hinted
            h1-case-adjust x-zephyr-miss X-Zephyr-Miss
            h1-case-adjust x-zephyr-miss-unix-ms X-Zephyr-Miss-Unix-Ms
            h1-case-adjust x-zephyr-replicas X-Zephyr-Replicas
            h1-case-adjust x-zephyr-ttl X-Zephyr-Ttl
        .if feature(LUA)
          .if version_atleast(3.2)
            tune.lua.bool-sample-conversion normal  # it warns unless one is chosen
          .endif
            lua-load-per-thread /tmp/watchdog.lua  # with lua-load, all reads would share one lock
        .else
            .warning "This HAProxy has no Lua, so reads wait longer for a silent node, and its connections stay open."
        .endif

        resolvers docker
            parse-resolv-conf
            accepted_payload_size 8192

        defaults
            timeout connect 1s
            timeout client 130s             # above the nodes' own limits
            timeout server 130s
            option redispatch 1             # each retry goes to another node
            balance roundrobin
            option httpchk GET /readyz
            default-server resolvers docker resolve-prefer ipv4 init-addr none inter 1s rise 1 fall 2
        .if feature(LUA)
            timeout check 5s                # slow nodes pass, and the watchdog finds a silent one sooner
        .endif
        .if defined(PROXY_TLS)
            default-server check-ssl verify none
        .endif

        listen nodes
            bind :8080
        .if defined(PROXY_TLS)
            mode tcp
        .else
            mode http
            option h1-case-adjust-bogus-client
            timeout http-keep-alive 60s     # below the nodes' --idle-timeout
            # Only a read is sent twice. A write goes to another node only if it could not be sent at all.
            retry-on conn-failure empty-response response-timeout 503
            http-request disable-l7-retry unless METH_GET
            # A paused node says nothing.
            http-request set-timeout server 5s if METH_GET !{ path /debug/events } !{ url_param(timeout) -m found }
          .if feature(LUA)
            # The first attempt to read a key is closed if its response is overdue. That counts as an empty response.
            acl has_body req.hdr_val(content-length) gt 0
            acl has_body req.hdr(transfer-encoding) -m found
            http-request set-var(txn.first_read) bool(1) if METH_GET { path_reg ^/kv/. } !has_body { nbsrv(nodes) gt 1 }
            tcp-response inspect-delay 5s
            tcp-response content accept unless { var(txn.first_read) -m found }
            tcp-response content unset-var(txn.first_read)
            tcp-response content lua.await_response
            tcp-response content close if { var(txn.overdue) -m found }
          .endif
            # A client that allows more than those 5 s gets its time, even at a silent node.
            acl short_timeout url_param(timeout) -m reg '^([0-4]([.][0-9]+)?s?|5s?|[0-4]?[0-9]{1,3}ms)$$'
            use_backend unwatched if { url_param(timeout) -m found } !short_timeout !{ path_beg /debug }
            # These pages describe the node that serves them, so a client stays with one.
            stick-table type ip size 1k expire 1h
            stick on src if { path_beg /debug /info /metrics }
        .endif
            server-template node 200 node:8080 check
            # While no node is known to be ready, any node answers for itself.
            server any node:8080 backup resolve-opts allow-dup-ip

        .if !defined(PROXY_TLS)
        backend unwatched
            mode http
            retry-on conn-failure empty-response response-timeout 503
            http-request disable-l7-retry unless METH_GET
            server-template node 200 node:8080 check
            server any node:8080 backup resolve-opts allow-dup-ip
        .endif
      # Takes reads from a silent node, then marks it down, and at last closes its connections.
      # docs/internals/decisions/deployment.md#compose-proxy says why no setting does.
      WATCHDOG: |
        local FIRST_READ_MAX_MS = 1000
        local LAG_MAX_MS = 1000  -- behind the fastest node
        local SILENT_MAX_MS = 8500  -- by then, the node's last read has had its 5 s, and has gone to another
        local STEP_MS = 250
        local NO_ADDRESS = "<unknown>"
        local KEEPS_CONNECTIONS = {nodes = false, redis = false, unwatched = true}

        -- After YIELD, HAProxy calls this again when the node sends or closes, or at the wake time.
        core.register_action("await_response", {"tcp-res"}, function(txn)
            if txn.res:input() > 0 or not txn.res:may_recv() then return act.CONTINUE end
            local now = core.now()
            local now_ms = now.sec * 1000 + now.usec // 1000
            local deadline_ms = txn:get_priv() or now_ms + FIRST_READ_MAX_MS
            if now_ms >= deadline_ms then
                -- If the client has closed its half of the connection, HAProxy would send 400 instead of retrying.
                if txn.req:may_recv() then txn:set_var("txn.overdue", true) end
                return act.CONTINUE
            end
            txn:set_priv(deadline_ms)
            act.wake_time(deadline_ms - now_ms)
            return act.YIELD
        end)

        -- An unready node answers 503. A stopping one refuses new connections while it finishes its requests.
        -- While a check waits, its status is that of the last one, after a star.
        local function has_answered(stats)
            local status = stats.check_status or ""
            return status == "L7OK" or status == "L7STS" or (status == "L4CON" and (stats.last_chk or ""):find("refused"))
        end

        local function close_connections(node)
            if not KEEPS_CONNECTIONS[node.backend] then node.server:shut_sess() end
        end

        local function observe(nodes)
            local answering = {}  -- by address, because the server `any` has no check of its own
            for _, node in ipairs(nodes) do
                local address = node.server:get_addr()
                node.stats = nil
                if address ~= NO_ADDRESS then
                    -- If DNS has dropped a node, another one may take its place.
                    if node.address and node.address ~= address then
                        close_connections(node)
                        node.silent_ms = 0
                    end
                    node.address = address
                    node.stats = node.server:get_stats()
                    answering[address] = answering[address] or has_answered(node.stats)
                end
            end
            for _, node in ipairs(nodes) do
                node.silent_ms = (not node.address or answering[node.address]) and 0 or node.silent_ms + STEP_MS
            end
        end

        -- The fastest ready node of each backend always stays. The others return with their next successful check.
        local function mark_laggards_down(nodes)
            local delays_ms, fastest_ms = {}, {}
            for _, node in ipairs(nodes) do
                local stats = node.stats
                if stats and stats.status:find("^UP") then
                    delays_ms[node] = math.max(node.silent_ms, stats.check_duration or 0)
                    local ready_ms = (stats.check_status or ""):find("L7OK") and delays_ms[node] or math.huge
                    fastest_ms[node.backend] = math.min(ready_ms, fastest_ms[node.backend] or math.huge)
                end
            end
            for node, delay_ms in pairs(delays_ms) do
                if delay_ms > fastest_ms[node.backend] + LAG_MAX_MS then node.server:check_force_down() end
            end
        end

        local function disconnect_silent(nodes)
            for _, node in ipairs(nodes) do
                if node.silent_ms >= SILENT_MAX_MS then
                    close_connections(node)
                    node.address, node.silent_ms = nil, 0
                end
            end
        end

        local function watch()
            local nodes = {}
            for name, backend in pairs(core.backends) do
                if KEEPS_CONNECTIONS[name] ~= nil then
                    for _, server in pairs(backend.servers) do
                        table.insert(nodes, {server = server, backend = name, silent_ms = 0})
                    end
                end
            end
            while true do
                observe(nodes)
                mark_laggards_down(nodes)
                disconnect_silent(nodes)
                core.msleep(STEP_MS)
            end
        end

        if core.thread == 1 then core.register_task(watch) end
