namespace Skein.Hosting.Observability;

/// <summary>Finds a rank whose gradients, before they are averaged, are persistently larger or smaller than the other ranks'.</summary>
/// <remarks>
/// Each measured norm is compared with the median rank's on a logarithmic scale, less the ratio of their numbers of samples, which bounds
/// the effect of unequal shares. The norms of small batches vary widely, so the mean must also be many standard errors from zero. A rank
/// whose loss differs as well has other data, and is not reported. Ranks whose data is known to differ record no norms.
/// In a mesh, the data-parallel replicas of each stage and shard are compared. The error spreads within a replica, so all machines of the
/// named rank's replica are suspect. A pipeline or tensor parallel job without a data-parallel axis has nothing to compare. Image shards
/// that differ and <c>--partition</c> cannot be judged. Elastic parameter-server jobs, <c>--functions</c>, custom strategies and custom
/// loops record no norms. A skipped comparison is listed in <c>skipped_checks</c>, and changes neither the verdict nor the exit code.
/// Ranks record the norm every 100th step, and on the CPU every 10th of the first 1,000. <c>own_gradient_loss</c> is the loss of that
/// gradient, and <c>model_part</c> numbers a mesh's stage and shard.
/// A <c>DistributedLoop</c> is checked only if its <c>Step</c> has one optimizer and no accumulated gradients. The check assumes that all
/// ranks train on similar data, so a table that is sorted, for example by class, must be shuffled for it.
/// </remarks>
internal sealed class GradientCheck
{
    private const string Norm = "own_gradient_norm", Loss = "own_gradient_loss", Samples = "own_samples", Part = "model_part";
    private const int FewestMeasurements = 10;
    private const double NormFactor = 1.5, NormErrors = 8;
    private const double LossFactor = 1.2, LossErrors = 3;

    // Keeps the logarithm of a zero finite, and one outlier from outweighing all other measurements.
    private const double Tiny = 1e-30, LargestLogRatio = 5;

    // The end of each file that is read: about 30 to 500 measurements.
    private const long BytesOfAllRanks = 256 << 20, FewestBytes = 2 << 20, MaxBytes = 32 << 20;

    private readonly RunRecord run;
    private readonly (int Rank, Measurement[] Measured)[] members;

    private GradientCheck(RunRecord run, (int Rank, Measurement[] Measured)[] members)
    {
        this.run = run;
        this.members = members;
    }

    public static GradientCheck Read(RunRecord run) => new(run, [.. ReadRanks(run)]);

    /// <summary>Says which ranks could not be compared, and why; null if all were, or if the run has no gradients to compare.</summary>
    public string? DescribeOmission()
    {
        if (members.Length < 2 || !StepPlan.Read(run.Configuration).HasBatches) return null;
        IEnumerable<int> compared = GroupByPart().Where(static part => FindCommonSteps(part).Length >= FewestMeasurements)
            .SelectMany(static part => part.Select(static rank => rank.Rank));
        int[] omitted = [.. members.Select(static rank => rank.Rank).Except(compared)];
        if (omitted.Length == 0) return null;
        string whose = omitted.Length == members.Length ? "the ranks' gradients" : $"the gradients of rank {RankList.Format(omitted)}";
        return $"{whose} were not compared (odd-gradients): {ExplainOmission()}";
    }

    public Finding? Find()
    {
        var parts = GroupByPart();
        Finding? found = parts.Select(CompareReplicas).FirstOrDefault(static one => one is not null);
        if (found is null || parts.Count == 1) return found;
        return found with { Remedy = $"{found.Remedy}; the source may also be a rank that holds another part of the same replica" };
    }

    private string ExplainOmission()
    {
        if (members.All(static rank => rank.Measured.Length == 0))
        {
            return "no rank recorded their norms, as when the ranks' data differs (shuffle sorted files), the strategy measures none, "
                + "or the run is very short";
        }

        bool hasReplicas = members.DistinctBy(static rank => rank.Measured.LastOrDefault()?.Part ?? 0).Count() < members.Length;
        return hasReplicas
            ? $"that takes {FewestMeasurements} measurements since the last change of workers, or up to 1,000 steps"
            : "no two ranks hold the same part of the model";
    }

    // An error flows back to the earlier stages of a pipeline, so the last one that shows it is its source.
    private List<(int Rank, Measurement[] Measured)[]> GroupByPart() =>
    [
        .. members.Where(static rank => rank.Measured.Length >= FewestMeasurements).GroupBy(static rank => rank.Measured[^1].Part)
            .OrderByDescending(static part => part.Key).Select(static part => part.ToArray()),
    ];

    private static long[] FindCommonSteps((int Rank, Measurement[] Measured)[] ranks)
    {
        if (ranks.Length < 2) return [];
        long first = ranks.Max(static rank => rank.Measured[0].Step);
        long last = ranks.Min(static rank => rank.Measured[^1].Step);
        // A slow asynchronous worker has fewer measurements, and repeating them would understate their noise.
        Measurement[] sparsest = ranks.MinBy(static rank => rank.Measured.Length).Measured;
        return [.. sparsest.Select(static one => one.Step).Where(step => step >= first && step <= last)];
    }

    private static Finding? CompareReplicas((int Rank, Measurement[] Measured)[] ranks)
    {
        long[] steps = FindCommonSteps(ranks);
        if (steps.Length < FewestMeasurements) return null;
        Measurement[][] aligned = [.. ranks.Select(rank => Align(rank.Measured, steps))];
        if (ranks.Length == 2) return ComparePair(0, 1) ?? ComparePair(1, 0);

        Measurement[] usual = [.. steps.Select((_, at) => FindMedian([.. aligned.Select(rank => rank[at])]))];
        return ranks.Select((rank, place) => CompareBothWays(rank.Rank, aligned[place])).FirstOrDefault(static found => found is not null);

        Finding? CompareBothWays(int rank, Measurement[] local) =>
            Compare(rank, local, usual, sign: 1, "the other ranks'") ?? Compare(rank, local, usual, sign: -1, "the other ranks'");

        Finding? ComparePair(int place, int other) =>
            Compare(ranks[place].Rank, aligned[place], aligned[other], sign: 1, "the other rank's (with two ranks, either may be wrong)");
    }

    private static Finding? Compare(int rank, Measurement[] local, Measurement[] usual, int sign, string others)
    {
        double[] norms = [.. local.Zip(usual, static (one, other) => LogRatio(one.Norm, other.Norm))];
        double[] excess = [.. norms.Select((ratio, at) => (sign * ratio) - Math.Abs(LogRatio(local[at].Samples, usual[at].Samples)))];
        if (FindStart(excess) is not { } start || !DiffersFromZero(excess[start..], NormFactor, NormErrors)) return null;
        double[] losses = [.. local.Zip(usual, static (one, other) => LogRatio(one.Loss, other.Loss))];
        if (DiffersFromZero(losses[start..], LossFactor, LossErrors)) return null;
        return new Finding(
            "odd-gradients",
            $"since step {local[start].Step}, the gradient norm of rank {rank} has been {Math.Exp(norms[start..].Average()):g3} times "
            + $"{others}, although their losses are alike",
            "test or replace this rank's machine, and look for code that changes gradients on one rank; then resume from an earlier "
            + "checkpoint, because averaging has passed the error to every replica")
        {
            Rank = rank,
            Phase = "backward",
            SinceStep = local[start].Step,
        };
    }

    /// <summary>Returns the index from which the mean of the values is most likely to be above 0; null if there is none.</summary>
    private static int? FindStart(double[] values)
    {
        int? start = null;
        double sum = 0;
        double best = 0;
        for (int count = 1; count <= values.Length; count++)
        {
            sum += values[^count];
            double score = sum / Math.Sqrt(count);
            if (count < FewestMeasurements || score <= best) continue;
            best = score;
            start = values.Length - count;
        }

        return start;
    }

    private static bool DiffersFromZero(double[] logRatios, double factor, double standardErrors)
    {
        double mean = logRatios.Average();
        double variance = logRatios.Sum(value => (value - mean) * (value - mean)) / (logRatios.Length - 1);
        return Math.Abs(mean) > Math.Max(Math.Log(factor), standardErrors * Math.Sqrt(variance / logRatios.Length));
    }

    private static double LogRatio(double one, double other) =>
        Math.Clamp(Math.Log((Math.Abs(one) + Tiny) / (Math.Abs(other) + Tiny)), -LargestLogRatio, LargestLogRatio);

    private static Measurement FindMedian(Measurement[] ranks)
    {
        int middle = ranks.Length / 2;
        double loss = ranks.Select(static rank => rank.Loss).Order().ElementAt(middle);
        return ranks.OrderBy(static rank => rank.Norm).ElementAt(middle) with { Loss = loss };
    }

    // Ranks aggregate different steps into a line, so the nearest one is taken.
    private static Measurement[] Align(Measurement[] measured, long[] steps)
    {
        int at = 0;
        return Array.ConvertAll(steps, step =>
        {
            while (at + 1 < measured.Length && measured[at + 1].Step - step < step - measured[at].Step) at++;
            return measured[at];
        });
    }

    // Only the latest generation counts, because an earlier one may have had other machines.
    private static IEnumerable<(int Rank, Measurement[] Measured)> ReadRanks(RunRecord run)
    {
        IReadOnlyDictionary<int, string> files = RunReader.MetricFiles(run.Directory);
        if (files.Count < 2) yield break;
        RunTimeline.Generation? generation = RunTimeline.Generations(run.Directory) is [.., var latest] ? latest : null;
        long after = generation?.Step ?? 0;
        long bytes = Math.Clamp(BytesOfAllRanks / files.Count, FewestBytes, MaxBytes);
        foreach ((int place, int rank) in (generation?.Members ?? files.Keys).Index())
        {
            // Whichever process comes first writes the metrics of rank 0.
            if (!files.TryGetValue(place == 0 ? 0 : rank, out string? path)) continue;
            long offset = Math.Max(0, new FileInfo(path).Length - bytes);
            var parser = new MetricParser([Norm, Loss, Samples, Part]);
            IReadOnlyList<Measurement?> lines = RunReader.ReadMetrics(path, offset, parser, ReadLine);
            yield return (rank, [.. lines.OfType<Measurement>().Where(measured => measured.Step > after)]);
        }
    }

    private static Measurement? ReadLine(MetricParser line)
    {
        if (line.FindFinite(Norm) is not { } norm || line.FindFinite(Loss) is not { } loss) return null;
        return new(line.Step, norm, loss, line.FindFinite(Samples) ?? 1, (int)(line.FindFinite(Part) ?? 0));
    }

    private sealed record Measurement(long Step, double Norm, double Loss, double Samples, int Part);
}
