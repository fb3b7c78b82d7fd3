// Hooks for the URL, the live state, queries and actions.

import { useEffect, useLayoutEffect, useMemo, useReducer, useRef, useState } from 'preact/hooks';
import { Code, sleep } from './api.js';
import { allPartitions, live, subscribe } from './live.js';

const RETRY_MS = 2_000;

/** Returns a function that renders the component again. */
export function useRedraw() {
  return useReducer((count) => count + 1, 0)[1];
}

/** Returns the live state, and renders the component again when it changes. */
export function useLive() {
  const redraw = useRedraw();
  useLayoutEffect(() => subscribe(redraw), []);
  return live;
}

/** Returns all partitions of the live state. The array is replaced whenever the metadata changes. */
export function usePartitions() {
  const { topics, changeCount } = useLive();
  return useMemo(() => allPartitions(topics), [topics, changeCount]);
}

/** Builds a link such as "#/topics/orders/records?partition=3". Empty parameters are left out. */
export function linkTo(segments, params = {}) {
  const query = new URLSearchParams(Object.entries(params).filter(([, value]) => (value ?? '') !== '')).toString();
  return `#/${segments.map(encodeURIComponent).join('/')}${query && '?'}${query}`;
}

function parseLocation() {
  const [path, query] = location.hash.slice('#/'.length).split('?');
  const params = Object.fromEntries(new URLSearchParams(query));
  try {
    return { segments: path.split('/').map(decodeURIComponent), params };
  } catch {
    return { segments: [path], params }; // the path has an invalid escape sequence
  }
}

/** Returns the path and the parameters of the URL. All state that selects a view is there, so links can be shared. */
export function useRoute() {
  const redraw = useRedraw();
  useLayoutEffect(() => {
    addEventListener('hashchange', redraw);
    return () => removeEventListener('hashchange', redraw);
  }, []);
  return parseLocation();
}

/** Changes parameters of the URL, without adding an entry to the browser's history. */
export function setParams(changes) {
  const { segments, params } = parseLocation();
  history.replaceState(null, '', linkTo(segments, { ...params, ...changes }));
  dispatchEvent(new Event('hashchange'));
}

/**
 * Calls `load(signal, previousData)` now, and again after each interval while the tab is visible. Returns
 * `{data, error, reload}`. After a temporary failure, the last data is kept next to the error.
 *
 * A change of `keys` discards the data, unless `keepsData` is set. A change of `version` reloads it at the next
 * interval; if a version is given, nothing else does, unless the data has `isIncomplete`.
 */
export function useQuery(load, keys, { intervalMs, version, keepsData } = {}) {
  const [state, setState] = useState({});
  const [attempt, reload] = useReducer((count) => count + 1, 0);
  const latestVersion = useRef();
  latestVersion.current = version;
  const key = JSON.stringify(keys);
  useEffect(() => {
    const controller = new AbortController();
    const { signal } = controller;
    const run = async (data) => {
      for (let loadedVersion, error; ;) {
        const wanted = latestVersion.current;
        if (!document.hidden && (error || wanted === undefined || wanted !== loadedVersion)) {
          try {
            [data, error] = [await load(signal, data), undefined];
            loadedVersion = data?.isIncomplete ? undefined : wanted;
          } catch (failure) {
            [data, error] = [failure.code === Code.unavailable ? data : undefined, failure];
          }
          signal.throwIfAborted();
          setState({ key, data, error });
          if (error ? error.code === Code.permissionDenied : !intervalMs) return;
        }
        await sleep(error ? Math.max(RETRY_MS, intervalMs ?? 0) : (intervalMs ?? RETRY_MS), signal);
      }
    };
    run(state.key === key ? state.data : undefined).catch((error) => signal.aborted || reportError(error));
    return () => controller.abort();
  }, [key, attempt]);
  return { ...(state.key === key || keepsData ? state : {}), isLoading: state.key !== key, reload };
}

/** Runs one action at a time for a button or a form. Returns `{run, isBusy, error}`. */
export function useAction() {
  const [state, setState] = useState({});
  const isBusy = useRef(false);
  const run = async (action) => {
    if (isBusy.current) return;
    isBusy.current = true;
    setState({ isBusy: true });
    try {
      await action();
      setState({});
    } catch (error) {
      setState({ error });
    }
    isBusy.current = false;
  };
  return { ...state, run };
}
