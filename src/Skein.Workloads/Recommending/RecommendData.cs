using System.Text.Json.Nodes;
using Skein.Training;

namespace Skein.Workloads.Recommending;

/// <summary>What all ranks know of a job's interactions.</summary>
/// <param name="Log">Their statistics and items.</param>
/// <param name="Preprocessing">The model's <see cref="RecommenderInput"/>.</param>
/// <param name="Factors">The length of a user's or an item's vector.</param>
/// <param name="Digest">Identifies the rows and their split.</param>
/// <param name="Lines">Describe the data for the user.</param>
/// <param name="Notices">The findings of the preparation.</param>
/// <param name="Columns">What becomes of each column.</param>
internal sealed record InteractionOutline(
    LogSummary Log, JsonObject Preprocessing, int Factors, string Digest, string[] Lines, Notice[] Notices, ColumnUsage Columns);

/// <summary>A job's interactions, of which each rank holds those of its own users.</summary>
internal sealed class RecommendData(RecommendTask task, TaskOptions options, InteractionOutline outline, InteractionShard shard)
    : TaskData(task, options)
{
    public LogSummary Log => outline.Log;

    public InteractionShard Shard => shard;

    public int Factors => outline.Factors;

    /// <summary>The constants that the learner has chosen.</summary>
    public RecommenderOptions? Chosen { get; set; }

    /// <summary>The merged scores. The learner takes them before it trains on the held-out interactions too.</summary>
    public IReadOnlyDictionary<ScorePurpose, TaskScore>? Scores { get; set; }

    public override int Rows => (int)Math.Min(Log.Rows, int.MaxValue);

    public override (uint? Checksum, string? Preprocessing) Identity => (null, outline.Digest);

    public override HeldOutRows HeldOut => HeldOutRows.Of(Options, !TestsOnValidation);

    public override bool TestsOnValidation => Log.TestName is null;

    // A pair is an item's index and a weight.
    public override long CountRowBytes(ReadingGroup peers) => Log.Rows * (sizeof(int) + sizeof(float));

    public override MemoryNeed? EstimateMemory(MemoryUse use) =>
        AlsFootprint.Estimate(Log, Factors, hasInitial: Options.Initial is not null, use);

    public override ModelDescription Describe(string model) =>
        new() { Architecture = new(Task.Name, RecommendTask.Model), Task = Task.Name, Preprocessing = outline.Preprocessing };

    public override nn.Module<Tensor, Tensor> CreateModel(string model, Func<EmbeddingSpec, nn.Module<Tensor, Tensor>>? embedding = null) =>
        new RecommenderModel(Log.Catalog, Factors);
}
