/**
 * Layouts of a directed graph, in which callers come before what they call. Both are deterministic.
 *
 * `layered` is the Sugiyama method: rank the nodes, give each edge a slot in every layer that it
 * crosses, order the layers by barycenter, and straighten. Labels have slots, so nothing overlaps.
 * `columns` keeps only the ranks and the order, and packs hundreds of nodes into a grid.
 */

/**
 * @typedef {{width: number, height: number}} Size
 * @typedef {{x: number, y: number}} Point
 * @typedef {{from: string, to: string}} Link
 * @typedef {{along: number, across: number, at: number, start: number, before: Slot[], after: Slot[]}} Slot
 */

const MARGIN = 16;
const SWEEPS = 8;
const MAX_TIERS = 7;

/**
 * Each node's rank: the longest path to it, without the links that close a cycle.
 * @param {string[]} ids
 * @param {Link[]} links
 */
export function ranks(ids, links) {
  const outgoing = Map.groupBy(links, (link) => link.from);
  const called = new Set(links.map((link) => link.to));
  const visited = new Set();
  const finished = [];
  for (const root of [...ids.filter((id) => !called.has(id)), ...ids]) {
    const stack = visited.has(root) ? [] : [{ id: root, next: 0 }];
    visited.add(root);
    while (stack.length) {
      const top = stack[stack.length - 1];
      const link = outgoing.get(top.id)?.[top.next++];
      if (!link) {
        finished.push(top.id);
        stack.pop();
      } else if (!visited.has(link.to)) {
        visited.add(link.to);
        stack.push({ id: link.to, next: 0 });
      }
    }
  }
  const rank = new Map(ids.map((id) => [id, 0]));
  const placed = new Set();
  for (const id of finished.reverse()) {
    placed.add(id);
    for (const { to } of outgoing.get(id) ?? []) {
      if (!placed.has(to)) rank.set(to, Math.max(rank.get(to) ?? 0, (rank.get(id) ?? 0) + 1));
    }
  }
  return rank;
}

/**
 * The rectangle of each node, and the SVG path and label center of each link. No link may be a loop.
 * @param {(Size & {id: string})[]} nodes
 * @param {(Link & {label: Size})[]} links
 * @param {boolean} vertical Whether layers go from top to bottom, and not from left to right.
 */
export function layered(nodes, links, vertical) {
  const rank = ranks(
    nodes.map((node) => node.id),
    links,
  );
  /** @type {Slot[][]} */
  const layers = [];
  /** @type {(layer: number, size: Size) => Slot} */
  const add = (layer, { width, height }) => {
    const [along, across] = vertical ? [height, width] : [width, height];
    const slot = { along, across, at: 0, start: 0, before: [], after: [] };
    while (layers.length <= layer) layers.push([]);
    layers[layer].push(slot);
    return slot;
  };
  const layerOf = (/** @type {string} */ id) => 2 * (rank.get(id) ?? 0);
  const slots = new Map(nodes.map((node) => [node.id, add(layerOf(node.id), node)]));
  const chains = links.map((link) => {
    const backward = layerOf(link.from) > layerOf(link.to);
    const [first, last] = backward ? [link.to, link.from] : [link.from, link.to];
    const chain = [/** @type {Slot} */ (slots.get(first))];
    for (let layer = layerOf(first) + 1; layer < layerOf(last); layer++) {
      chain.push(add(layer, chain.length === 1 ? link.label : { width: 0, height: 0 }));
    }
    chain.push(/** @type {Slot} */ (slots.get(last)));
    for (let i = 1; i < chain.length; i++) {
      chain[i - 1].after.push(chain[i]);
      chain[i].before.push(chain[i - 1]);
    }
    return { chain, backward };
  });

  const across = arrange(layers);
  const along = space(layers, vertical ? 22 : 30);
  /** @type {(along: number, across: number) => Point} */
  const point = (a, b) => (vertical ? { x: b, y: a } : { x: a, y: b });
  const center = (/** @type {Slot} */ slot) => point(slot.start + slot.along / 2, slot.at);
  const extent = point(along, across);
  return {
    width: extent.x,
    height: extent.y,
    nodes: [...slots.values()].map((slot) => {
      const size = point(slot.along, slot.across);
      return { ...point(slot.start, slot.at - slot.across / 2), width: size.x, height: size.y };
    }),
    links: chains.map(({ chain, backward }) => {
      const sides = chain.flatMap((slot) => [point(slot.start, slot.at), point(slot.start + slot.along, slot.at)]);
      const points = sides.slice(1, -1);
      return { path: curve(backward ? points.reverse() : points, vertical), label: center(chain[1]) };
    }),
  };
}

/**
 * Order and place the slots of each layer near their neighbours; return the extent.
 * @param {Slot[][]} layers
 */
function arrange(layers) {
  for (const layer of layers)
    pack(
      layer,
      layer.map(() => 0),
    );
  for (let sweep = 0; sweep <= 2 * SWEEPS; sweep++) {
    const down = sweep % 2 === 0;
    for (const layer of down ? layers : layers.toReversed()) {
      for (const slot of layer) {
        const side = down ? slot.before : slot.after;
        const near = sweep < SWEEPS ? side : [...slot.before, ...slot.after];
        if (near.length) slot.at = barycenter(near);
      }
      if (sweep < SWEEPS) layer.sort((a, b) => a.at - b.at);
      pack(
        layer,
        layer.map((slot) => slot.at),
      );
    }
  }
  const all = layers.flat();
  const least = Math.min(...all.map((slot) => slot.at - slot.across / 2));
  for (const slot of all) slot.at = Math.round(slot.at + MARGIN - least);
  return Math.max(...all.map((slot) => slot.at + slot.across / 2)) + MARGIN;
}

/**
 * A slot with many links counts for less, so that a label lines up with the end that has few.
 * @param {Slot[]} slots
 */
function barycenter(slots) {
  const weights = slots.map((slot) => (slot.before.length + slot.after.length) ** -2);
  return slots.reduce((sum, slot, index) => sum + slot.at * weights[index], 0) / weights.reduce((a, b) => a + b);
}

/**
 * Place a layer's slots in their order, as near to `wanted` as they can be without overlapping
 * (isotonic regression, by pooling adjacent violators).
 * @param {Slot[]} layer
 * @param {number[]} wanted
 */
function pack(layer, wanted) {
  let used = 0;
  const offsets = layer.map((slot) => {
    used += slot.across + 14;
    return used - slot.across / 2;
  });
  const pools = [];
  for (const [index, offset] of offsets.entries()) {
    const pool = { sum: wanted[index] - offset, size: 1 };
    while (pools.length && pools[pools.length - 1].sum / pools[pools.length - 1].size > pool.sum / pool.size) {
      pool.sum += pools[pools.length - 1].sum;
      pool.size += pools[pools.length - 1].size;
      pools.pop();
    }
    pools.push(pool);
  }
  let index = 0;
  for (const { sum, size } of pools) {
    for (const end = index + size; index < end; index++) layer[index].at = sum / size + offsets[index];
  }
}

/**
 * Put the layers one after the other; return the extent.
 * @param {Slot[][]} layers
 * @param {number} gap
 */
function space(layers, gap) {
  let start = MARGIN;
  for (const layer of layers) {
    const along = Math.max(0, ...layer.map((slot) => slot.along));
    for (const slot of layer) Object.assign(slot, { start, along });
    start += along + gap;
  }
  return start - gap + MARGIN;
}

/**
 * An SVG path through `points`, which passes each of them in the direction of the layers.
 * @param {Point[]} points
 */
export function curve(points, vertical = false) {
  const steps = points.slice(1).map((to, index) => {
    const from = points[index];
    const [x, y] = [(from.x + to.x) / 2, (from.y + to.y) / 2];
    const controls = vertical ? `${from.x},${y} ${to.x},${y}` : `${x},${from.y} ${x},${to.y}`;
    return `C${controls} ${to.x},${to.y}`;
  });
  return `M${points[0].x},${points[0].y}${steps.join("")}`;
}

/**
 * The centers of the nodes in a grid. Ranks form tiers, small ones together; within a tier the
 * nodes keep the order of `ids`, so that a name is easy to find.
 * @param {string[]} ids
 * @param {Link[]} links
 * @param {Size} size
 */
export function columns(ids, links, size) {
  const rank = ranks(ids, links);
  const sizes = [...Map.groupBy(ids, (id) => rank.get(id) ?? 0)].sort(([a], [b]) => a - b);
  const least = sizes.length > MAX_TIERS ? ids.length / MAX_TIERS : 1;
  /** @type {Set<string>[]} */
  const layers = [];
  for (const [, members] of sizes) {
    if (!layers.length || layers[layers.length - 1].size >= least) layers.push(new Set());
    for (const id of members) layers[layers.length - 1].add(id);
  }
  const rows = Math.max(18, Math.ceil(Math.sqrt(ids.length * 5)));
  const tiers = layers.map((members) => {
    const layer = ids.filter((id) => members.has(id));
    const height = Math.ceil(layer.length / Math.ceil(layer.length / rows));
    return [...Map.groupBy(layer, (_, index) => Math.floor(index / height)).values()];
  });
  const [step, gap] = [{ x: size.width + 5, y: size.height + 4 }, tiers.flat().length > 6 ? 36 : 90];
  const tallest = Math.max(...tiers.map(([first]) => first.length));
  /** @type {Map<string, Point>} */
  const nodes = new Map();
  let left = MARGIN;
  for (const stacks of tiers) {
    const top = MARGIN + size.height / 2 + Math.floor((tallest - stacks[0].length) / 2) * step.y;
    for (const stack of stacks) {
      for (const [row, id] of stack.entries()) nodes.set(id, { x: left + size.width / 2, y: top + row * step.y });
      left += step.x;
    }
    left += gap;
  }
  return { nodes, width: left - gap + MARGIN, height: 2 * MARGIN + tallest * step.y };
}
