-- wrk's side of `Http` in load.py, which passes the arguments. Each thread loads one server.
local threads, sent = {}, 0
local head, keys, is_skewed, bytes_min, bytes_max, has_body, depth
local bodies, noise = {}, nil

function setup(thread)
  thread:set("number", #threads)
  threads[#threads + 1] = thread
end

function init(args)
  head, keys, is_skewed = args[1], tonumber(args[2]), args[3] == "True"
  bytes_min, bytes_max, depth = tonumber(args[4]), tonumber(args[5]), tonumber(args[6])
  has_body = head:find("^PUT")
  wrk.thread.addr = wrk.lookup("127.0.0.1", args[7 + number])[1]
  math.randomseed(number + 1)
  local state = 1
  noise = string.rep(".", bytes_max):gsub(".", function()
    state = state * 48271 % 2147483647
    return string.char(state % 256)
  end)
  sent = (os.time() % 1e5 * 100 + number) * 1e7 -- No request id is used again in a later round.
end

-- The formulas for key, size and value are those of `Data`.
local function one()
  local key = math.floor(is_skewed and (keys + 1) ^ math.random() - 1 or keys * math.random())
  sent = sent + 1
  local text = string.format(head, key, sent)
  if not has_body then return text .. "\r\n" end
  local size = bytes_min + key * 1237 % (bytes_max - bytes_min + 1)
  bodies[size] = bodies[size] or "Content-Length: " .. size .. "\r\n\r\n" .. noise:sub(1, size)
  return text .. bodies[size]
end

function request()
  local text = one()
  for _ = 2, depth do text = text .. one() end
  return text
end

function done(summary, latency)
  local errors = summary.errors
  local failed = errors.connect + errors.read + errors.write + errors.status + errors.timeout
  local completed = summary.requests - errors.status
  io.write(string.format("RESULT %d %d %d %d\n", completed, failed, summary.duration, latency:percentile(99)))
end
