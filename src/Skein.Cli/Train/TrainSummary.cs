using System.Text.Json;
using System.Text.Json.Serialization;
using System.Text.Json.Serialization.Metadata;
using Skein.Collectives;
using Skein.Training;
using Skein.Training.Compression;
using Skein.Training.Elastic;

namespace Skein.Cli.Train;

/// <summary>The result of <c>skein train</c>, as it is printed and kept in <c>summary.json</c>. What does not apply is null.</summary>
internal sealed record TrainSummary
{
    public static readonly JsonSerializerOptions Json = new()
    {
        TypeInfoResolver = JsonTypeInfoResolver.Combine(RunJson.Default, new DefaultJsonTypeInfoResolver()),
        PropertyNamingPolicy = JsonNamingPolicy.SnakeCaseLower,
        Converters = { new FiniteOrNull<double>(), new FiniteOrNull<float>() },
    };

    public required string Workload { get; init; }
    public required string Model { get; init; }
    public required string Strategy { get; init; }
    public required int Workers { get; init; }
    public required int WorldSize { get; init; }
    public required long Seed { get; init; }
    public required int Epochs { get; init; }
    public required long Steps { get; init; }
    public required int GlobalBatchSize { get; init; }
    public required long ParameterCount { get; init; }
    public required double TrainLoss { get; init; }
    public required double TestLoss { get; init; }
    public required double? TestAccuracy { get; init; }
    public double? TestRmse { get; init; }
    public double? BaselineRmseGlobalMean { get; init; }
    public double? BaselineRmseBiases { get; init; }

    // The naming policy puts no underscore before a number.
    [JsonPropertyName("recall_at_10")]
    public double? RecallAt10 { get; init; }
    public double? Perplexity { get; init; }
    public double? TokensPerSecond { get; init; }
    public double? ModelFlopsUtilization { get; init; }
    public required IReadOnlyList<float> LossHistory { get; init; }
    public required double SamplesPerSecond { get; init; }
    public required double WallSeconds { get; init; }
    public required double ComputeSeconds { get; init; }
    public required double CommunicationSeconds { get; init; }
    public required long BytesSentPerWorker { get; init; }
    public required long PeakRssBytes { get; init; }
    public required string ParameterChecksum { get; init; }
    public required string? Transport { get; init; }
    public required string? Algorithm { get; init; }
    public string? Compression { get; init; }
    public double? CompressionRatio { get; init; }
    public double? CompressionSeconds { get; init; }
    public double? CompressionError { get; init; }
    public long? SkippedSteps { get; init; }
    public string? Mesh { get; init; }
    public int? Zero { get; init; }
    public string? Schedule { get; init; }
    public int? MicroBatches { get; init; }
    public double? BubbleFraction { get; init; }
    public double? SimulatedBubbleFraction { get; init; }
    public double? TheoreticalBubbleFraction { get; init; }
    public string? Gossip { get; init; }
    public string? Topology { get; init; }
    public double? SpectralGap { get; init; }
    public double? ConsensusDistance { get; init; }
    public IReadOnlyList<double[]>? ConsensusHistory { get; init; }
    public int? Servers { get; init; }
    public string? Consistency { get; init; }
    public double? MeanStaleness { get; init; }
    public long? MaxStaleness { get; init; }
    public IReadOnlyList<long>? StalenessHistogram { get; init; }
    public IReadOnlyList<long>? ServerUpdates { get; init; }
    public long? ResumedFromStep { get; init; }
    public int? CheckpointsWritten { get; init; }
    public double? CheckpointPauseSeconds { get; init; }
    public int? Generations { get; init; }
    public int? MembersLost { get; init; }
    public int? MembersJoined { get; init; }
    public long? StepsLost { get; init; }
    public IReadOnlyList<double>? RecoverySeconds { get; init; }
    public double? Goodput { get; init; }
    public int Restarts { get; init; }
    public int? Rounds { get; init; }
    public int? Clients { get; init; }
    public int? ClientsPerRound { get; init; }
    public IReadOnlyList<double?>? AccuracyHistory { get; init; }
    public long? BytesUp { get; init; }
    public long? BytesDown { get; init; }
    public double? Epsilon { get; init; }
    public double? Delta { get; init; }
    public double? NoiseMultiplier { get; init; }
    public double? WorstDecileAccuracy { get; init; }
    public string? TestData { get; init; }
    public IReadOnlyList<int>? ClientIds { get; init; }
    public IReadOnlyList<string>? ClientNames { get; init; }
    public IReadOnlyList<double>? ClientLosses { get; init; }
    public IReadOnlyList<double>? ClientAccuracies { get; init; }
    public IReadOnlyList<double>? LocalAccuracies { get; init; }
    public IReadOnlyList<double>? PooledAccuracies { get; init; }
    public long? UpdatesDropped { get; init; }
    public double? VirtualSeconds { get; init; }
    public required string RunDirectory { get; init; }

    /// <summary>Returns the fields that any training has; its strategy adds the rest.</summary>
    public static TrainSummary Of(
        TrainOptions asked, ProcessGroup? group, long parameterCount, TrainingReport report, EvaluationReport evaluation,
        IReadOnlyDictionary<string, double>? metrics, IReadOnlyList<RankUsage> usage, string checksum, string directory)
    {
        return new TrainSummary
        {
            Workload = asked.Workload.Name,
            Model = asked.Model,
            Strategy = asked.Strategy.Name,
            Workers = usage.Count,
            WorldSize = usage.Count,
            Seed = asked.Seed,
            Epochs = report.Epochs,
            Steps = report.Steps,
            GlobalBatchSize = asked.BatchSize,
            ParameterCount = parameterCount,
            TrainLoss = report.TrainLoss,
            TestLoss = evaluation.Loss,
            TestAccuracy = evaluation.Accuracy,
            LossHistory = report.LossHistory,
            SamplesPerSecond = report.SamplesPerSecond,
            WallSeconds = report.WallTime.TotalSeconds,
            ComputeSeconds = report.ComputeTime.TotalSeconds,
            CommunicationSeconds = report.CommunicationTime.TotalSeconds,
            BytesSentPerWorker = (long)usage.Average(static rank => rank.BytesSent),
            PeakRssBytes = usage.Max(static rank => rank.PeakRssBytes),
            ParameterChecksum = checksum,
            Transport = group?.TransportName,
            Algorithm = group?.AlgorithmName,
            Compression = "none",
            RunDirectory = directory,
        }.WithMetrics(metrics);
    }

    /// <summary>Adds what the workload has measured, if there is any.</summary>
    public TrainSummary WithMetrics(IReadOnlyDictionary<string, double>? metrics)
    {
        return this with
        {
            TestRmse = Metric("test_rmse"),
            BaselineRmseGlobalMean = Metric("baseline_rmse_global_mean"),
            BaselineRmseBiases = Metric("baseline_rmse_biases"),
            RecallAt10 = Metric("recall_at_10"),
        };

        double? Metric(string name) => metrics is not null && metrics.TryGetValue(name, out double value) ? value : null;
    }

    /// <summary>Adds what was saved.</summary>
    public TrainSummary WithCheckpoints(Trainer trainer) => this with
    {
        ResumedFromStep = trainer.ResumedFromStep,
        CheckpointsWritten = trainer.CheckpointsWritten,
        CheckpointPauseSeconds = trainer.CheckpointPause.TotalSeconds,
    };

    /// <summary>Adds what coming and going workers have cost; times then are those of the whole training.</summary>
    public TrainSummary WithGenerations(ElasticReport elastic)
    {
        DateTime begin = elastic.Generations[0].Time;
        double wall = ((elastic.Generations.Select(static generation => generation.Last?.Time).Max() ?? begin) - begin).TotalSeconds;
        long samples = elastic.Generations.Select(static generation => generation.Last?.Samples).Max() ?? 0;
        return this with
        {
            WallSeconds = wall,
            SamplesPerSecond = (samples - elastic.Generations[0].Samples) / wall,
            Generations = elastic.Generations.Count,
            MembersLost = elastic.MembersLost,
            MembersJoined = elastic.MembersJoined,
            StepsLost = elastic.StepsLost,
            RecoverySeconds = [.. elastic.Recoveries.Select(static time => time.TotalSeconds)],
            Goodput = elastic.Goodput,
        };
    }

    /// <summary>Adds what compression did on rank 0.</summary>
    public TrainSummary WithCompression(string rules, CompressionStatistics statistics) => this with
    {
        Compression = rules,
        CompressionRatio = statistics.Ratio,
        CompressionSeconds = statistics.ComputeTime.TotalSeconds,
        CompressionError = statistics.RelativeError,
    };

    private string Recommendation => TestRmse is null
        ? ""
        : $"\ntest RMSE {TestRmse:0.0000} (global-mean baseline {BaselineRmseGlobalMean:0.0000}, biases only {BaselineRmseBiases:0.0000}), "
            + $"recall at 10 {RecallAt10:0.0000}";

    private string Federation => Rounds is null
        ? ""
        : $"\n{Rounds} rounds with {ClientsPerRound} of {Clients} clients, {BytesUp / 1e6:0.0} MB up, {BytesDown / 1e6:0.0} MB down"
            + (WorstDecileAccuracy is { } worst
                ? $"; client accuracy {ClientAccuracies!.Average():0.0000} on average, {worst:0.0000} for the worst 10%"
                : "")
            + (Epsilon is { } spent ? $"\nepsilon {spent:0.####} at delta {Delta}, noise multiplier {NoiseMultiplier:0.#####}" : "");

    private string Language => Perplexity is null
        ? ""
        : $"\nperplexity {Perplexity:0.00} ({TestLoss / Math.Log(2):0.000} bits per token); {TokensPerSecond:0} tokens/s, "
            + $"{ModelFlopsUtilization:P0} model FLOPs utilization";

    /// <summary>Returns the few numbers that a person looks for first.</summary>
    public string ForPeople()
    {
        string workers = $"{Workers} worker{(Workers == 1 ? "" : "s")}";
        string accuracy = TestAccuracy is { } right ? $", test accuracy {right:0.0000}" : "";
        string test = Rounds is not null && double.IsNaN(TestLoss)
            ? ", not tested"
            : $", test loss {TestLoss:0.0000}{accuracy}{(TestData == "devices" ? " on the devices' test data" : "")}";
        return $"""
            {Workload} {Model}, {Strategy} on {workers}: {Steps} steps in {WallSeconds:0.00} s, {SamplesPerSecond:0} samples/s
            train loss {TrainLoss:0.0000}{test}{Recommendation}{Language}{Federation}
            results in {RunDirectory}
            """;
    }
}
