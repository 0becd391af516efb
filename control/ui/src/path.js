// Paths of the namespace: absolute, without a slash at the end.

export const join = (directory, name) => `${directory === "/" ? "" : directory}/${name}`;
export const parent = (path) => path.slice(0, path.lastIndexOf("/")) || "/";
export const basename = (path) => path.slice(path.lastIndexOf("/") + 1);
export const extension = (path) => /\.([^./]+)$/.exec(path)?.[1].toLowerCase() ?? "";

/** The directories above `path`, the root first. */
export const ancestors = (path) => (path === "/" ? [] : [...ancestors(parent(path)), parent(path)]);
