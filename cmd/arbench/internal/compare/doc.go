// Package compare detects significant performance changes between two sets of arbench reports.
//
// Consecutive iterations are not independent samples, because system noise affects many of them at
// once. The samples are therefore the medians of passes spread over time (bench.Repeats). They are
// compared with the Mann-Whitney U test, which assumes no particular distribution.
package compare
