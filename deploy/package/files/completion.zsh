#compdef lictor
# Completes Lictor's commands and flags, and otherwise file names.
local -a found=(${(f)"$($words[1] -complete "${(@)words[2,CURRENT]}" 2>/dev/null)"})
compadd -a found || { compset -P '-*='; _files }
