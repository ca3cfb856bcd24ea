using Skein.Data.Prediction;

namespace Skein.Data.Detection;

/// <summary>
/// COCO's average precision (Lin et al. 2014), as pycocotools computes it: at 101 levels of recall, from the best boxes of each class
/// in each image, and averaged over the classes that have objects. Not thread-safe.
/// </summary>
/// <param name="maxPerClass">
/// The number of those boxes: pycocotools' <c>maxDets</c>. Null takes its 100, or twice the objects of an image that has more.
/// </param>
internal sealed class AveragePrecision(int? maxPerClass = null)
{
    /// <summary>The mean at an intersection over union of 0.5, and the mean over 0.5, 0.55, … 0.95.</summary>
    public const string Map50 = "map_50", Map50To95 = "map_50_95";

    public const int Overlaps = 10;

    private const int Recalls = 101, Blocks = 20, UsualPerClass = 100;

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
            int count = objects[label].Count();
            int max = maxPerClass ?? (count > UsualPerClass ? 2 * count : UsualPerClass);
            matches.Add(objects[label], guesses[label].OrderByDescending(static box => box.Score).Take(max), block);
        }
    }

    /// <summary>Returns the metrics; NaN if there are no objects.</summary>
    public IReadOnlyDictionary<string, double> Metrics() => Metrics(leftOut: -1);

    /// <summary>Returns the metrics' 95 % intervals, by a jackknife over blocks of images; null for a single image.</summary>
    public IReadOnlyDictionary<string, double[]>? Intervals() =>
        MetricIntervals.Jackknife(Metrics(), [.. ListBlocks().Select(Metrics)], Map50, Map50To95);

    /// <summary>Compares these boxes with a baseline's in the same images and groups; returns null if there are no objects.</summary>
    public BaselineComparison? CompareWith(AveragePrecision baseline, int images)
    {
        return BaselineComparison.Of(Pair(leftOut: -1))?.WithJackknife(new([.. ListBlocks().Select(Pair)], images));

        PairedMetrics Pair(int leftOut) => new(MeasureMap50(leftOut), baseline.MeasureMap50(leftOut));
    }

    /// <summary>Returns the boxes that were found of a class, and whether each matches an object at the overlap with this index.</summary>
    public IEnumerable<(float Score, bool IsHit)> ListBoxes(string label, int overlap) =>
        classes.GetValueOrDefault(label)?.Rank(overlap, leftOut: -1) ?? [];

    /// <summary>Returns the metrics, given the classes' average precisions at each overlap.</summary>
    public static OrderedDictionary<string, double> Average(Func<int, IEnumerable<double>> byClass)
    {
        double[] means = [.. Enumerable.Range(0, Overlaps).Select(at => AverageDefined(byClass(at)))];
        return new() { [Map50] = means[0], [Map50To95] = means.Average() };
    }

    /// <summary>Returns the average precision of one class from its boxes at each score; NaN without objects.</summary>
    public static double Integrate(IEnumerable<(long Hits, long FalseBoxes)> bestFirst, long objects)
    {
        if (objects == 0) return double.NaN;
        List<double> recalls = [], precisions = [];
        double found = 0, seen = 0;
        foreach ((long hits, long falseBoxes) in bestFirst)
        {
            found += hits;
            seen += hits + falseBoxes;
            if (hits == 0) continue;
            recalls.Add(found / objects);
            precisions.Add(found / seen);
        }

        for (int i = precisions.Count - 2; i >= 0; i--) precisions[i] = Math.Max(precisions[i], precisions[i + 1]);
        double sum = 0;
        for (int level = 0, at = 0; level < Recalls; level++)
        {
            // The product rounds as NumPy's linspace does, which decides the levels that a recall equals.
            while (at < recalls.Count && recalls[at] < level * 0.01) at++;
            if (at < recalls.Count) sum += precisions[at];
        }

        return sum / Recalls;
    }

    private static double AverageDefined(IEnumerable<double> values) => values.Where(double.IsFinite).DefaultIfEmpty(double.NaN).Average();

    private IEnumerable<int> ListBlocks() => Enumerable.Range(0, Math.Min(blocks.Count, Blocks));

    private IEnumerable<double> MeasureClasses(int overlap, int leftOut) => classes.Values.Select(one => one.Precision(overlap, leftOut));

    private OrderedDictionary<string, double> Metrics(int leftOut) => Average(overlap => MeasureClasses(overlap, leftOut));

    private Dictionary<string, double> MeasureMap50(int leftOut) => new() { [Map50] = AverageDefined(MeasureClasses(0, leftOut)) };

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
                    (int best, double min) = (-1, 0.5 + (0.05 * overlap));
                    for (int i = 0; i < objects.Length; i++)
                    {
                        if (!taken[overlap, i] && shared[i] >= min) (best, min) = (i, shared[i]);
                    }

                    if (best >= 0) (taken[overlap, best], hits) = (true, hits | (1 << overlap));
                    else if (covered >= min) inCrowd |= 1 << overlap;
                }

                guesses.Add(new(box.Score, block, hits, inCrowd));
            }
        }

        /// <summary>Returns the average precision without one block of images, or with all for -1; NaN without objects.</summary>
        public double Precision(int overlap, int leftOut)
        {
            int objects = Objects.Sum() - Objects.ElementAtOrDefault(leftOut);
            return Integrate(Rank(overlap, leftOut).Select(static box => box.IsHit ? (1L, 0L) : (0L, 1L)), objects);
        }

        /// <summary>Returns the boxes that count, best first.</summary>
        public IEnumerable<(float Score, bool IsHit)> Rank(int overlap, int leftOut)
        {
            int bit = 1 << overlap;
            ranked ??= [.. guesses.OrderByDescending(static guess => guess.Score)];
            return from guess in ranked
                   where guess.Block != leftOut && (guess.InCrowd & bit) == 0
                   select (guess.Score, (guess.Hits & bit) != 0);
        }
    }
}
