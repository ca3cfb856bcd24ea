using Skein.Training.Strategies.Pipeline;
using Skein.Training.Strategies.TensorParallelism;
using static TorchSharp.torch;

namespace Skein.Training.Planning;

/// <summary>Decides whether a pipeline or tensor parallelism can divide a model, for the planner and for a job before it trains.</summary>
/// <remarks>
/// In <c>skein train</c>, the launcher runs this check if it has read the data itself. Otherwise, the workers run it before they train.
/// </remarks>
/// <param name="TrainedLayers">Whether each layer has a trainable parameter; null if the model is not a sequence of layers.</param>
/// <param name="TensorLimits">The lengths that tensor-parallel ranks have to share; null without a plan for them.</param>
internal sealed record ModelStructure(bool[]? TrainedLayers, IReadOnlyList<TensorLimit>? TensorLimits)
{
    public const string NoTensorPlan = "the model has no plan for tensor parallelism";

    /// <summary>Whether the tensor-parallel plan has a rule for every parameter, as sequence parallelism requires.</summary>
    public bool CoversParameters { get; private init; }

    public static ModelStructure Of(ModelProfile profile) => new(
        profile.IsLayered ? [.. profile.Layers.Select(static layer => layer.Parameters.Count > 0)] : null, profile.TensorLimits);

    /// <summary>Describes a model. It reads only the parameters' shapes, so they may be placeholders.</summary>
    public static ModelStructure Of(nn.Module model, TensorParallelPlan? plan)
    {
        bool[]? trained =
            ModuleTree.IsLayered(model) ? [.. ModuleTree.LayersOf(model).Select(static entry => ModuleTree.IsTrained(entry.Layer))] : null;
        if (plan is null) return new(trained, TensorLimits: null);
        (string, nn.Module, TensorParallelRule)[] matches = TensorShardedModel.Match(model, plan);
        return new(trained, TensorProbe.ListLimits(matches))
        {
            CoversParameters = TensorShardedModel.FindUncovered(model, matches) is null,
        };
    }

    /// <summary>Returns the reason why a pipeline cannot run the model, or null.</summary>
    /// <param name="stages">The number of stages.</param>
    /// <param name="chunksPerStage">The number of chunks of each stage.</param>
    /// <param name="split">The number of layers in each chunk; null if the pipeline balances them.</param>
    public string? FindPipelineObstacle(int stages, int chunksPerStage = 1, IReadOnlyList<int>? split = null)
    {
        if (TrainedLayers is not { } trained) return "the model cannot be split into layers";
        long given = split?.Sum(static count => (long)count) ?? trained.Length;
        if (given != trained.Length) return $"the model has {trained.Length} layers, but the split has {given}";
        if (stages * chunksPerStage > trained.Length)
        {
            string chunks = chunksPerStage == 1 ? "" : $" of {chunksPerStage} chunks";
            return $"the model's {trained.Length} layers are too few for {stages} stages{chunks}";
        }

        bool hasIdleStage = split is null ? trained.Count(true) < stages : LayerPartition.HasIdleStage(split, stages, trained);
        return hasIdleStage ? $"the model's {trained.Length} layers cannot be split into {stages} stages that each have parameters" : null;
    }

    /// <summary>Returns the reason why so many tensor-parallel ranks cannot run the model, or null.</summary>
    public string? FindTensorObstacle(int ranks)
    {
        if (TensorLimits is null) return NoTensorPlan;
        if (TensorLimits.Count == 0) return "the model has no hidden layer that tensor parallelism could divide";
        foreach (TensorLimit limit in TensorLimits)
        {
            if (limit.Equally ? limit.Length % ranks != 0 : limit.Length < ranks)
            {
                return $"module '{limit.Module}' has {limit.Length} {limit.What}, which cannot be split across {ranks} ranks";
            }
        }

        return null;
    }
}
