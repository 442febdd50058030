# Flushes Ruby's output: at once in a live run, and otherwise at a time limit (see usercustomize.py). This file
# is required before each program.
STDOUT.sync = true if ENV["_STDBUF_O"]
[63, "XCPU"].each do |signal|
  trap(signal) do
    STDOUT.flush
  ensure
    trap(signal, "SYSTEM_DEFAULT")
    Process.kill(signal, $$)
  end
end
