// Package chart draws the results of package bench as SVG or PNG images: [Plot] draws bus bandwidth
// against size, and [WriteTimeline] the sub-chunks of one operation.
//
// It is separate from bench so that a program that only runs or validates collectives does not link
// the plotting library and its fonts.
package chart
