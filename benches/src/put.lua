-- Puts a new file with every request: no two have the same bytes. Where paths have to be signed,
-- each thread takes them from a list of its own.
local threads = 0
local size, run, signed
local count = 0

function setup(thread)
    thread:set("number", threads)
    threads = threads + 1
end

function init(arguments)
    size, run = tonumber(arguments[1]), arguments[2]
    rest = string.rep("x", size - 32)
    signed = arguments[3] and io.lines(arguments[3] .. number)
end

function request()
    count = count + 1
    local name = string.format("%s-%d-%d", run, number, count)
    local path = signed and assert(signed(), "no signed path is left") or "/" .. name
    return wrk.format("PUT", path, nil, string.format("%-32s", name) .. rest)
end
