using Skein.Training.Checkpointing;
using Skein.Training.Loop;

namespace Skein.Training.Elastic;

/// <summary>The state that one rank can save alone if it has all parameters, but only a shard of the optimizer's state.</summary>
internal static class SurvivingWeights
{
    /// <summary>Returns a snapshot with the full parameters, and without the sharded state.</summary>
    public static IReadOnlyList<StateTensor> Read(TrainerState state)
    {
        List<StateTensor> parts = [];
        foreach (StateTensor part in state.Snapshot())
        {
            if (NeedsOtherShards(part.Kind)) part.Value.Dispose();
            else parts.Add(part);
        }

        // The snapshot had only this rank's shards of the parameters, so they are replaced by the model's full ones.
        foreach (NamedParameter entry in ModelParameters.Of(state.Model))
        {
            bool isLearned = state.Strategy.FrozenBase?.Contains(entry.Name) != true;
            if (isLearned) parts.Add(StateTensor.Whole("model", entry.Parameter.detach(), entry.Name));
        }

        return parts;
    }

    // The evaluations are dropped too, because they would name a best step whose weights are gone.
    private static bool NeedsOtherShards(string kind) =>
        kind is "model" or StateKinds.Best or StateKinds.Evaluations || kind.StartsWith(StateTensor.Optimizer, StringComparison.Ordinal);
}
