import { createContext } from "preact";

// app.css reads these colors as custom properties.
export const themes = {
  light: {
    page: "#f4f5f8",
    card: "#ffffff",
    line: "#dfe3ea",
    text: "#1a2030",
    muted: "#5f6a7d",
    accent: "#3560d8",
    alert: "#d02447",
  },
  dark: {
    page: "#0f131a",
    card: "#181e28",
    line: "#2d3646",
    text: "#e8ecf3",
    muted: "#97a3b6",
    accent: "#7da2ff",
    alert: "#ff6b86",
  },
};
export type Theme = typeof themes.light;
export const ThemeContext = createContext(themes.light);

export const font = "12px system-ui, sans-serif";

const palette = ["#5b8def", "#f2a93b", "#3dbb9a", "#e8749a", "#9b7be8", "#55c0e0", "#a5c24a", "#c08a66"];

/** Returns the color of the ith of n categories. */
export const categoryColor = (i: number, n = palette.length) =>
  n <= palette.length ? palette[i % palette.length] : `hsl(${220 + (320 * i) / n} 65% 62%)`;

// Waiting has the same color as a stage and as an activity.
const stages = ["send", "wait", "receive", "register", "reduce", "fetch", "deregister", "copy"];
export const stageColor = (stage: string) => palette[stages.indexOf(stage)] ?? "#a3adbd";

export const activityColors = {
  unknown: "repeating-linear-gradient(135deg, var(--muted) 0 1px, transparent 1px 3px)", // only for swatches
  computing: "#b4e0cf",
  transferring: stageColor("send"),
  "transferring or waiting": "#c5b3f0",
  waiting: stageColor("wait"),
  stuck: "#ff8198",
};
