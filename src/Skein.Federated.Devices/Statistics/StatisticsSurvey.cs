using Skein.Federated.Devices.Privacy.Noise;
using Skein.Federated.Privacy;

namespace Skein.Federated.Devices.Statistics;

/// <summary>
/// The coordinator's side of the column statistics: a sequence of queries, each chosen from the sums of the earlier ones. It is
/// deterministic, so a restarted coordinator replays its stored sums. Not thread-safe.
/// </summary>
/// <remarks>
/// Vocabularies are found by descending a trie of the categories' hashes, only along prefixes that are frequent over all devices
/// (compare Zhu et al. 2020, "Federated heavy hitters discovery with differential privacy"). Devices then spell those categories and no
/// others. Under differential privacy there is one level of the trie, so that two queries are enough.
/// Without noise, at most 400 sites contribute, or a round's sites or twice <c>--min-clients</c> if either is more. Beyond that, a sample
/// contributes, with a warning.
/// </remarks>
internal sealed partial class StatisticsSurvey
{
    // In standard deviations of the noise: what a bucket needs to be spelled, and each digit of the spelling to be believed.
    private const double BucketSignal = 5, DigitSignal = 3;

    // Limit an answer to 32 MiB where more queries cost no privacy.
    private const int UsualLength = 1 << 22, PrefixesPerSum = 1000;

    // More rows, or their words, may have too many categories for short hashes or for a query of each 32.
    private const int FewRows = 100_000;

    // Limits a query to a few megabytes.
    private const int MaxBounds = 50_000;

    // Rare categories can add up to a frequent prefix, so more prefixes are followed than categories are kept.
    private const int SparePrefixes = 4096;

    private readonly StatisticsPlan plan;
    private readonly StatisticsNoise? noise;
    private readonly Queue<ColumnSum> pending = [];
    private readonly Dictionary<string, NumberStatistics> numbers = [];
    private readonly Dictionary<string, SortedSet<string>> vocabularies = [];
    private readonly Dictionary<string, List<(long Prefix, long Count)>> frequent = [];
    private readonly Queue<HistogramSearch> searches = [];
    private readonly List<HistogramSearch> asked = [];
    private readonly List<string> withEmptyCells = [];
    private long? rows;

    /// <summary>Plans the first query.</summary>
    /// <param name="plan">The columns.</param>
    /// <param name="noise">The differential privacy; null for exact statistics.</param>
    /// <exception cref="ArgumentException">A setting is out of range, or under noise a number column has no range.</exception>
    public StatisticsSurvey(StatisticsPlan plan, StatisticsNoise? noise)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(plan.MinimumCount, 1);
        ArgumentOutOfRangeException.ThrowIfNegative(plan.MaximumCategories);
        (this.plan, this.noise) = (plan, noise);
        if (noise is null) pending.Enqueue(new ValueCount(null));
        if (noise is null && plan.Histograms.Count > 0) pending.Enqueue(RowsOfEarlierDevices);
        foreach ((string name, double? minimum, double? maximum) in plan.Numbers)
        {
            numbers.Add(name, new NumberStatistics(null, (minimum + maximum) / 2 ?? 0, (maximum - minimum) / 4 ?? 1));
            ColumnSum sum = noise is null ? new ValueCount(name) : new BoundedMoments(name, minimum ?? double.NaN, maximum ?? double.NaN);
            pending.Enqueue(sum.IsValid(noise is not null)
                ? sum
                : throw new ArgumentException(
                    $"differential privacy needs a public range for the column '{name}': give it a minimum and a larger maximum"));
        }

        foreach ((string name, IReadOnlyList<string> known) in plan.Categories)
        {
            vocabularies.Add(name, new SortedSet<string>(known, StringComparer.Ordinal));
            pending.Enqueue(new HashCounts(name, known, Depth: 0, [0]));
            if (noise is null && plan.FindsEmptyCells) pending.Enqueue(new ValueCount(null) { Below = 0, EmptyIn = name });
        }

        Query = NextQuery();
    }

    /// <summary>The open query; null when the statistics are complete.</summary>
    public StatisticsQuery? Query { get; private set; }

    /// <summary>The statistics, which are complete once <see cref="Query"/> is null.</summary>
    public PooledStatistics Result => new(
        rows, numbers.ToDictionary(),
        vocabularies.ToDictionary(static one => one.Key, static one => (IReadOnlyList<string>)[.. one.Value]))
    { HasEarlierDevices = hasEarlierDevices, CategoriesWithEmptyCells = [.. withEmptyCells] };

    /// <summary>The devices that answer. Set it before the first <see cref="Apply"/>.</summary>
    internal SurveyAudience Audience { get; set; }

    private bool HasFewCategories => rows <= FewRows && !plan.Categories.Any(static column => column.HasTokens);

    private bool IsShort => Audience == SurveyAudience.Fleet && HasFewCategories;

    /// <summary>Runs all queries on clients in this process. Adds one noise sample, distributed as the sum of the clients' noise.</summary>
    /// <param name="clients">Each client's values.</param>
    /// <param name="random">The source of the noise; null for the system's cryptographic generator.</param>
    public PooledStatistics Simulate(IReadOnlyCollection<LocalColumns> clients, RandomBytes? random)
    {
        while (Query is { } query)
        {
            var sum = new long[query.Length];
            foreach (LocalColumns client in clients) query.AddTo(sum, client);
            noise?.AddSimulated(sum, clients.Count, random);
            Apply(sum, clients.Count);
        }

        return Result;
    }

    /// <summary>Completes the open query, and plans the next.</summary>
    /// <param name="sum">The sum of the answers, with all of its noise.</param>
    /// <param name="devices">The number of answers.</param>
    public void Apply(ReadOnlySpan<long> sum, int devices)
    {
        StatisticsQuery query = Query ?? throw new InvalidOperationException("the column statistics are complete");
        ArgumentOutOfRangeException.ThrowIfNotEqual(sum.Length, query.Length);
        double deviation = noise?.Scale * noise?.DeviationOfSum(devices) ?? 0;
        // A device's mean over its rows is no count, so only the noise sets a threshold for it.
        double min = noise is null or { Scope: PrivacyScope.Samples } ? plan.MinimumCount * Math.Floor(query.Unit) : 0;
        foreach (ColumnSum part in query.Sums.SkipLast(asked.Sum(static search => search.Sums.Count())))
        {
            Read(part, sum[..(int)part.Length], deviation, Math.Max(min, BucketSignal * deviation));
            sum = sum[(int)part.Length..];
        }

        foreach (HistogramSearch search in asked)
        {
            int length = search.Length;
            search.Apply(sum[..length], numbers[search.Column].Deviation);
            sum = sum[length..];
            if (search.Length > 0) searches.Enqueue(search);
            else numbers[search.Column] = numbers[search.Column] with { Histogram = search.Result };
        }

        foreach (HashCounts counts in query.Sums.OfType<HashCounts>().DistinctBy(static counts => counts.Column))
        {
            if (!pending.OfType<HashCounts>().Any(other => other.Column == counts.Column)) Descend(counts);
        }

        Query = NextQuery();
    }

    private void Read(ColumnSum part, ReadOnlySpan<long> sum, double deviation, double threshold)
    {
        switch (part)
        {
            case ValueCount { Column: { } column }:
                numbers[column] = numbers[column] with { Count = sum[0] };
                // The mean of one or two values would give them away.
                if (sum[0] < plan.MinimumCount) break;
                pending.Enqueue(new ExactMoments(column));
                if (!hasEarlierDevices && plan.Histograms.Contains(column)) searches.Enqueue(new(column, plan.MinimumCount, IsShort));
                break;
            case ValueCount { EmptyIn: { } column }:
                if (sum[0] != 0) withEmptyCells.Add(column);
                break;
            case ValueCount { Below: not null }:
                hasEarlierDevices = sum[0] != 0;
                break;
            case ValueCount:
                rows = sum[0];
                break;
            case ExactMoments moments:
                Set(moments.Column, ExactMoments.Read(sum));
                break;
            case BoundedMoments moments:
                Set(moments.Column, moments.Read(sum, deviation));
                break;
            case HashCounts counts:
                frequent[counts.Column] = [.. frequent.GetValueOrDefault(counts.Column, []), .. counts.Read(sum, threshold)];
                break;
            case PackedSpelling spellings:
                vocabularies[spellings.Column].UnionWith(spellings.Read(sum));
                break;
            case SpellingVotes votes:
                vocabularies[votes.Column].UnionWith(votes.Read(sum, DigitSignal * deviation));
                break;
        }
    }

    private void Set(string column, (double Mean, double Deviation)? moments)
    {
        if (moments is var (mean, deviation)) numbers[column] = numbers[column] with { Mean = mean, Deviation = deviation };
    }

    /// <summary>Plans the next level of a column's trie, or the spelling of its leaves.</summary>
    private void Descend(HashCounts level)
    {
        frequent.Remove(level.Column, out List<(long Prefix, long Count)>? found);
        int depth = level.Depth + 1;
        bool isLast = noise is not null || depth == CategorySum.Digits;
        IEnumerable<long> prefixes = found!.OrderByDescending(static one => one.Count).Select(static one => one.Prefix)
            .Take(plan.MaximumCategories + (isLast ? 0 : SparePrefixes));
        // Under noise a column has one sum, since each sum of a query takes an equal part of the signal.
        foreach (long[] some in prefixes.Chunk(FitsRequests ? PrefixesPerRequest : PrefixesPerSum).Take(noise is null ? int.MaxValue : 1))
        {
            CategorySum next = (isLast, IsShort) switch
            {
                (false, _) => new HashCounts(level.Column, level.Known, depth, some),
                (true, false) => new SpellingVotes(level.Column, level.Known, depth, some),
                (true, true) => new PackedSpelling(level.Column, level.Known, depth, some),
            };
            pending.Enqueue(next with { HasShortDigits = IsShort });
        }
    }

    private StatisticsQuery? NextQuery()
    {
        List<ColumnSum> sums = [];
        int limit = noise is null ? UsualLength : StatisticsQuery.LargestLength;
        if (FitsRequests) limit = RequestLength;
        for (long length = 0; pending.TryPeek(out ColumnSum? next) && (length += next.Length) <= limit;) sums.Add(pending.Dequeue());
        // The privacy budget covers two queries, so what does not fit into them is dropped.
        if (noise is not null) pending.Clear();
        asked.Clear();
        long room = FitsRequests ? limit - sums.Sum(static sum => sum.Length) : UsualLength;
        while (sums.Count < MaxBounds && searches.TryPeek(out HistogramSearch? search) && (search.Length <= room || sums is []))
        {
            room -= searches.Dequeue().Length;
            asked.Add(search);
            sums.AddRange(search.Sums);
        }

        return sums.Count == 0 ? null : new StatisticsQuery(sums, noise);
    }
}
