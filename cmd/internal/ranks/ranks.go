package ranks

// Max is the largest number of ranks that a command launches.
const Max = 1024
