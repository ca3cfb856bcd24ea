using Skein.Data.Detection;
using Skein.Training;
using Skein.Training.LibTorch;

namespace Skein.Workloads.Detection;

/// <summary>
/// The targets and the loss of a <see cref="Detector"/>. The cells near an object's center learn its box by the generalized intersection
/// over union (Rezatofighi et al. 2019). The nearest of them learn to score that box's overlap, by the quality focal loss (Li et al. 2020).
/// </summary>
internal sealed class DetectionLoss
{
    /// <summary>The number of a cell's targets: a box's four edges, that box's weight, and the class to score.</summary>
    public const int Targets = 6;

    private const int Weight = 4, Class = 5, Empty = -1, Ignored = -2;

    // The cells within an ellipse around the center score an object. Its radii are a share of the box's sides, within limits in cells.
    private const float RadiusPerSide = 0.2f, MinRadius = 1, MaxRadius = 2.5f;

    // The cells within this many radii learn the box, so that their duplicates are accurate enough to be suppressed.
    private const float BoxReach = 2, BoxLossWeight = 4;

    private const double MaxClassWeight = 5;

    private readonly Dictionary<string, int> classes;
    private readonly float[] classWeights;

    /// <summary>Weighs each class by the inverse square root of its frequency, because the metric counts a rare class fully.</summary>
    /// <param name="spec">The detector's classes.</param>
    /// <param name="training">The training boxes. Without any, all classes weigh the same.</param>
    public DetectionLoss(DetectorSpec spec, IEnumerable<Box> training)
    {
        classes = spec.IndexLabels();
        var counts = training.Where(static box => !box.IsCrowd).CountBy(static box => box.Label).ToDictionary();
        // The mean weight of a box is 1.
        double scale = counts.Count == 0 ? 1 : counts.Values.Sum() / counts.Values.Sum(static count => Math.Sqrt(count));
        classWeights =
            [.. spec.Labels.Select(label => (float)Math.Min(MaxClassWeight, scale / Math.Sqrt(counts.GetValueOrDefault(label, 1))))];
    }

    /// <summary>Writes one image's targets [cells, <see cref="Targets"/>]. A cell between objects belongs to the nearest.</summary>
    public void Assign(IReadOnlyList<Box> boxes, int rows, int columns, Span<float> targets)
    {
        var nearest = new (int Box, float Distance)[rows * columns];
        Array.Fill(nearest, (-1, BoxReach * BoxReach));
        targets.Clear();
        for (int cell = 0; cell < nearest.Length; cell++) targets[(cell * Targets) + Class] = Empty;
        foreach ((int index, Box box) in boxes.Index())
        {
            (float x, float y) = ((box.Left + box.Right) / 2 * columns, (box.Top + box.Bottom) / 2 * rows);
            (float width, float height) = (box.Width * columns, box.Height * rows);
            (float across, float down) = (Radius(width), Radius(height));
            (float reachX, float reachY) = box.IsCrowd ? (width / 2, height / 2) : (BoxReach * across, BoxReach * down);
            for (int row = Math.Max(0, (int)(y - reachY)); row < Math.Min(rows, y + reachY); row++)
            {
                for (int column = Math.Max(0, (int)(x - reachX)); column < Math.Min(columns, x + reachX); column++)
                {
                    (float dx, float dy, int cell) = ((column + 0.5f - x) / across, (row + 0.5f - y) / down, (row * columns) + column);
                    float distance = (dx * dx) + (dy * dy);
                    if (box.IsCrowd) targets[(cell * Targets) + Class] = Ignored;
                    else if (distance < nearest[cell].Distance) nearest[cell] = (index, distance);
                }
            }
        }

        // Each object's weights add up to that of its class, so that a small object counts as much as a large one.
        var totals = new float[boxes.Count];
        foreach ((int index, float distance) in nearest.Where(static cell => cell.Box >= 0)) totals[index] += MathF.Exp(-distance);
        for (int cell = 0; cell < nearest.Length; cell++)
        {
            if (nearest[cell] is not ( >= 0 and var index, var distance)) continue;
            if (!classes.TryGetValue(boxes[index].Label, out int label)) continue;
            Box box = boxes[index];
            Span<float> own = targets.Slice(cell * Targets, Targets);
            (own[0], own[1], own[2], own[3]) = (box.Left, box.Top, box.Right, box.Bottom);
            own[Weight] = classWeights[label] * MathF.Exp(-distance) / totals[index];
            if (distance <= 1) own[Class] = label;
        }

        static float Radius(float side) => Math.Clamp(RadiusPerSide * side, MinRadius, MaxRadius);
    }

    /// <summary>
    /// Sums the loss and the objects' weights, so that the trainer averages over those of all workers. An image weighs at least 1.
    /// </summary>
    /// <param name="candidates">[n, cells, 4 + classes].</param>
    /// <param name="targets">[n, cells, <see cref="Targets"/>].</param>
    public LossSum Of(Tensor candidates, Tensor targets)
    {
        (candidates, targets) = (candidates.to(float32), targets.to(float32));
        Tensor logits = candidates.narrow(2, BoxSelection.Edges, candidates.shape[2] - BoxSelection.Edges);
        Tensor from = candidates.narrow(2, 0, 2), to = candidates.narrow(2, 2, 2);
        Tensor trueFrom = targets.narrow(2, 0, 2), trueTo = targets.narrow(2, 2, 2);
        Tensor weight = targets.narrow(2, Weight, 1), label = targets.narrow(2, Class, 1);   // [n, cells, 1]

        Tensor shared = Area((minimum(to, trueTo) - maximum(from, trueFrom)).clamp_min(0));
        Tensor union = Area(to - from) + Area(trueTo - trueFrom) - shared + 1e-9, overlap = shared / union;
        Tensor hull = Area(maximum(to, trueTo) - minimum(from, trueFrom)) + 1e-9;
        Tensor boxLoss = (weight * (2 - overlap - (union / hull))).sum();

        Tensor quality = label.eq(arange(logits.shape[2], float32, logits.device)) * overlap.detach();
        Tensor entropy = nn.functional.binary_cross_entropy_with_logits(logits, quality, reduction: nn.Reduction.None);
        Tensor scoreLoss = (entropy * (logits.sigmoid() - quality).square() * label.ne(Ignored)).sum([0, 1]);
        scoreLoss = (scoreLoss * PinnedMemory.Upload(tensor(classWeights), logits.device)).sum();
        return new(scoreLoss + (BoxLossWeight * boxLoss), PinnedMemory.PreferHost(weight).sum([1, 2]).clamp_min(1).sum().item<float>());

        static Tensor Area(Tensor sides) => sides.narrow(2, 0, 1) * sides.narrow(2, 1, 1);
    }
}
