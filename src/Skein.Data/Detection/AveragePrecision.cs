using Skein.Data.Prediction;

namespace Skein.Data.Detection;

/// <summary>
/// COCO's average precision (Lin et al. 2014), as pycocotools computes it: at 101 levels of recall, from the best boxes of each class
/// in each image, and averaged over the classes that have objects. Not thread-safe.
/// </summary>
/// <param name="mostPerClass">The number of those boxes: pycocotools' <c>maxDets</c>.</param>
internal sealed class AveragePrecision(int mostPerClass = AveragePrecision.UsualPerClass)
{
    public const int UsualPerClass = 100;

    /// <summary>The mean at an intersection over union of 0.5, and the mean over 0.5, 0.55, … 0.95.</summary>
    public const string Map50 = "map_50", Map50To95 = "map_50_95";

    private const int Overlaps = 10, Recalls = 101, Blocks = 20;

    private readonly SortedDictionary<string, Matches> classes = new(StringComparer.Ordinal);

    // The block of each group, in the order of their first images.
    private readonly Dictionary<int, int> blocks = [];

    /// <summary>The classes that have objects, with their number and the average precision at 0.5.</summary>
    public IEnumerable<(string Label, int Objects, double Precision)> ByClass =>
        from one in classes
        where one.Value.Objects.Sum() > 0
        select (one.Key, one.Value.Objects.Sum(), one.Value.Precision(overlap: 0, leftOut: -1));

    /// <summary>Adds an image's true boxes, and the boxes that were found in it.</summary>
    /// <remarks>The intervals treat the images of one <paramref name="group"/> as dependent. Pass one for all images, or none.</remarks>
    public void Add(Box[] truth, Box[] found, int? group = null)
    {
        int key = group ?? blocks.Count;
        if (!blocks.TryGetValue(key, out int block)) blocks[key] = block = blocks.Count % Blocks;
        ILookup<string, Box> objects = truth.ToLookup(static box => box.Label), guesses = found.ToLookup(static box => box.Label);
        foreach (string label in objects.Concat(guesses).Select(static group => group.Key).Distinct())
        {
            if (!classes.TryGetValue(label, out Matches? matches)) classes[label] = matches = new();
            matches.Add(objects[label], guesses[label].OrderByDescending(static box => box.Score).Take(mostPerClass), block);
        }
    }

    /// <summary>Returns the metrics; NaN if there are no objects.</summary>
    public IReadOnlyDictionary<string, double> Metrics() => Metrics(leftOut: -1);

    /// <summary>Returns the metrics' 95 % intervals, by a jackknife over blocks of images; null for a single image.</summary>
    public IReadOnlyDictionary<string, double[]>? Intervals() =>
        MetricIntervals.Jackknife(Metrics(), [.. Enumerable.Range(0, Math.Min(blocks.Count, Blocks)).Select(Metrics)], Map50, Map50To95);

    private OrderedDictionary<string, double> Metrics(int leftOut)
    {
        double[] means =
        [
            .. Enumerable.Range(0, Overlaps).Select(overlap => classes.Values.Select(matches => matches.Precision(overlap, leftOut))
                .Where(double.IsFinite).DefaultIfEmpty(double.NaN).Average()),
        ];
        return new() { [Map50] = means[0], [Map50To95] = means.Average() };
    }

    /// <summary>A found box. Each overlap has one bit in <paramref name="Hits"/> and in <paramref name="InCrowd"/>.</summary>
    private readonly record struct Guess(float Score, int Block, int Hits, int InCrowd);

    private sealed class Matches
    {
        private readonly List<Guess> guesses = [];
        private Guess[]? ranked;

        /// <summary>The number of true boxes in each block.</summary>
        public int[] Objects { get; } = new int[Blocks];

        public void Add(IEnumerable<Box> truth, IEnumerable<Box> bestFirst, int block)
        {
            Box[] objects = [.. truth.Where(static box => !box.IsCrowd)], crowds = [.. truth.Where(static box => box.IsCrowd)];
            Objects[block] += objects.Length;
            ranked = null;
            var taken = new bool[Overlaps, objects.Length];
            foreach (Box box in bestFirst)
            {
                float[] shared = Array.ConvertAll(objects, other => box.IntersectionOverUnion(other));
                float covered = crowds.Select(crowd => box.Intersection(crowd) / box.Area).DefaultIfEmpty().Max();
                int hits = 0, inCrowd = 0;
                for (int overlap = 0; overlap < Overlaps; overlap++)
                {
                    (int best, double least) = (-1, 0.5 + (0.05 * overlap));
                    for (int i = 0; i < objects.Length; i++)
                    {
                        if (!taken[overlap, i] && shared[i] >= least) (best, least) = (i, shared[i]);
                    }

                    if (best >= 0) (taken[overlap, best], hits) = (true, hits | (1 << overlap));
                    else if (covered >= least) inCrowd |= 1 << overlap;
                }

                guesses.Add(new(box.Score, block, hits, inCrowd));
            }
        }

        /// <summary>Returns the average precision without one block of images, or with all for -1; NaN without objects.</summary>
        public double Precision(int overlap, int leftOut)
        {
            int objects = Objects.Sum() - Objects.ElementAtOrDefault(leftOut), seen = 0, bit = 1 << overlap;
            if (objects == 0) return double.NaN;
            List<double> atHits = [];
            foreach (Guess guess in ranked ??= [.. guesses.OrderByDescending(static guess => guess.Score)])
            {
                if (guess.Block == leftOut || (guess.InCrowd & bit) != 0) continue;
                seen++;
                if ((guess.Hits & bit) != 0) atHits.Add((atHits.Count + 1.0) / seen);
            }

            for (int i = atHits.Count - 2; i >= 0; i--) atHits[i] = Math.Max(atHits[i], atHits[i + 1]);
            double sum = 0;
            for (int level = 0, hit = 0; level < Recalls; level++)
            {
                // The product rounds as NumPy's linspace does, which decides the levels that a recall equals.
                while (hit < atHits.Count && (hit + 1.0) / objects < level * 0.01) hit++;
                if (hit < atHits.Count) sum += atHits[hit];
            }

            return sum / Recalls;
        }
    }
}
