package ranks

// Max is the largest number of ranks that a command launches on one host.
const Max = 1024
