using Skein.Core.Notices;
using Skein.Training.Adapters;
using Skein.Training.Strategies;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>
/// Describes which state a resume restores and which it drops, unless it continues exactly as the run would have.
/// </summary>
/// <remarks>
/// The restore itself is done elsewhere, by these rules:
/// <list type="bullet">
/// <item>The data position, schedulers, loss history, evaluations and best model are always restored.</item>
/// <item>With another world size, weights, optimizer state and the trained rows of the servers' embedding tables are resharded. Per-rank
/// parameters and compression residuals are averaged, and new ranks copy rank 0's batch norm statistics. Random generators and the public
/// copies of compressed gossip are reset.</item>
/// <item>Another strategy also drops the residuals, the anchor and outer momentum of local SGD, and the servers' embedding tables. It
/// initializes any optimizer state that is missing. Strategies that cannot run Muon refuse its checkpoints.</item>
/// <item>Push gossip resumes from the ranks' mean model and rank 0's optimizer, or after a failure from one survivor's state.</item>
/// <item>With parameter servers, worker 0 saves and loads the servers' state, so that state and the trained embedding rows must fit into
/// its memory. Such a job resumes with any number of servers. If it is balanced, SIGTERM to a worker other than 0 saves, and stops only
/// that worker.</item>
/// </list>
/// </remarks>
internal static class ResumeNotice
{
    /// <summary>Returns the message; null if the strategy and world size are unchanged, and nothing is dropped.</summary>
    /// <param name="index">The checkpoint's index.</param>
    /// <param name="strategyName">The current strategy's name, as an index would record it.</param>
    /// <param name="strategy">The current strategy.</param>
    /// <param name="model">The model.</param>
    /// <param name="restored">The names of the restored tensors.</param>
    public static string? Describe(
        CheckpointIndex index, string strategyName, Strategy strategy, nn.Module model, IReadOnlySet<string> restored)
    {
        string[] carried = [.. restored.Select(KindOf).OfType<string>().Distinct().Order(StringComparer.Ordinal)];
        string[] dropped = [.. index.Tensors.Select(tensor => KindOf(tensor.Name)).OfType<string>().Except(carried)];
        if (strategy.WorldSize > 1 && ListUnsavedState(index, strategy, model).ToArray() is [_, ..] unsaved)
        {
            dropped = [.. dropped, $"the other workers' {string.Join(" and ", unsaved)}"];
        }

        int worldSize = strategy.Others.Groups.Aggregate(1, static (product, group) => product * group.WorldSize);
        if (index.World.Strategy == strategyName && index.World.Size == worldSize && dropped.Length == 0) return null;
        // Without a process group, one worker saves for all, so the index does not know their number.
        bool isSavedForAll = index.World.Strategy == strategyName && strategy.Others.Groups.Count == 0 && strategy.WorldSize > 1;
        string ranks = isSavedForAll ? "" : $" on {Plural.Count(index.World.Size, "rank")}";
        return $"resuming step {index.Step} of {index.World.Strategy}{ranks}; "
            + $"carried: {string.Join(", ", carried)}; dropped: {(dropped.Length == 0 ? "nothing" : string.Join(", ", dropped))}";

        // Returns a tensor's category for the message; null for state that a trainer or the parameter servers restore themselves.
        string? KindOf(string tensor) => tensor.Split('.') switch
        {
            ["strategy", var kind, ..] when StateKinds.IsOfTrainer(kind) => null,
            ["optimizer", ..] or ["strategy", "table", ..] when strategy is IServedModel => null,
            ["optimizer", .., var field] => $"optimizer.{field}",
            ["strategy", var field, ..] => $"strategy.{field}",
            var words => words[0],
        };
    }

    /// <summary>Lists the state that differs between several workers, although a checkpoint holds only the first one's.</summary>
    private static IEnumerable<string> ListUnsavedState(CheckpointIndex index, Strategy strategy, nn.Module model)
    {
        bool isSavedAlone = strategy.Others.Groups.Count == 0;
        if (strategy is IServedModel { Workers: > 1 } && HasSaved("strategy.compression.residual.")) yield return "compression residuals";
        if (strategy is GossipPush) yield return "weights (averaged) and optimizer state";
        if (!strategy.Traits.StepsInLockstep && HasSaved("strategy.extra.quantization.")) yield return "quantization ranges";
        if (isSavedAlone && HasDropout(model)) yield return "random numbers for dropout";

        bool HasSaved(string prefix) => index.Tensors.Any(tensor => tensor.Name.StartsWith(prefix, StringComparison.Ordinal));
    }

    private static bool HasDropout(nn.Module model) => ModuleTree.OfType<nn.Module>(model)
        .Any(static module => module is Dropout { p: > 0 } or Dropout1d { p: > 0 } or Dropout2d { p: > 0 } or Dropout3d { p: > 0 }
            or LoraAdapter { Dropout: > 0 });
}
