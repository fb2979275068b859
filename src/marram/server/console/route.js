// The user's current view: #/view?name=value&... in the URL, so that it can be bookmarked and shared.
//
// Owns reading and writing it. Values are escaped by who has them (idOf() in bytes.js).

/** {view, params}: the names' values as they stand in the URL. */
export function here() {
  const [path, query = ""] = location.hash.replace(/^#\/?/, "").split("?");
  const pairs = query.split("&").filter(Boolean).map((pair) => {
    const at = pair.indexOf("=");
    return [pair.slice(0, at), pair.slice(at + 1)];
  });
  return { view: path, params: Object.fromEntries(pairs) };
}

/** Go there. Parameters that are undefined are left out; replace: without a step in the history. */
export function go(view, params = {}, replace = false) {
  const pairs = Object.entries(params).filter(([, value]) => value !== undefined);
  const query = pairs.map(([name, value]) => `${name}=${value}`).join("&");
  const hash = `#/${view}${query && `?${query}`}`;
  if (!replace) {
    location.hash = hash;
  } else {
    history.replaceState(null, "", hash);
    dispatchEvent(new HashChangeEvent("hashchange"));
  }
}
