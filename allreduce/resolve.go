package allreduce

// Resolve returns the settings that [Join] would use: c with its unset fields filled in from the launcher,
// the environment and the defaults. It does not communicate, and returns Join's error if c is invalid.
//
// The result is for libraries that need to read these values. Pass c itself to Join, because setting Rank and
// WorldSize overrides the launcher. Like Join, Resolve may create the user key. The result's Token is secret.
//
// With RINGO_RANK=auto, the result's Rank is [AutoRank], because only Join assigns the rank.
func (c Config) Resolve() (Config, error) { return c.complete() }
