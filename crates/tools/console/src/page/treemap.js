// Divides a rectangle into rectangles of given areas, each as square as possible (Bruls, Huizing and van Wijk).

/** @typedef {{ x: number, y: number, width: number, height: number }} Box */

/**
 * Returns a box for each weight. The weights are positive, and the result is best if the largest come first.
 * @param {number[]} weights
 * @param {number} width
 * @param {number} height
 * @returns {Box[]}
 */
export function divide(weights, width, height) {
  const sum = (numbers) => numbers.reduce((total, one) => total + one, 0);
  const scale = (width * height) / sum(weights);
  const areas = weights.map((weight) => weight * scale);
  const free = { x: 0, y: 0, width, height };
  const boxes = [];
  while (areas.length > 0) {
    // A row runs along the shorter side, and grows while its worst aspect ratio improves.
    const isColumn = free.width >= free.height;
    const side = isColumn ? free.height : free.width;
    const worst = (row) => {
      const square = (sum(row) / side) ** 2;
      return Math.max(...row.map((area) => Math.max(area / square, square / area)));
    };
    const row = [areas.shift()];
    while (areas.length > 0 && worst([...row, areas[0]]) <= worst(row)) row.push(areas.shift());
    const thickness = sum(row) / side;
    let offset = 0;
    for (const area of row) {
      const length = area / thickness;
      boxes.push(isColumn
        ? { x: free.x, y: free.y + offset, width: thickness, height: length }
        : { x: free.x + offset, y: free.y, width: length, height: thickness });
      offset += length;
    }
    free[isColumn ? "x" : "y"] += thickness;
    free[isColumn ? "width" : "height"] -= thickness;
  }
  return boxes;
}
