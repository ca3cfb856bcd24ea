using Skein.Training.Optimizers;
using Skein.Training.Strategies;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>
/// Lists and restores a rank's state of the model, strategy and optimizer, like PyTorch's <c>get_state_dict</c> and <c>set_state_dict</c>.
/// The state is a list of parts: this rank's shards or copies of named tensors. Trainers and custom loops both use it.
/// </summary>
internal static class LearnedState
{
    private const string Mismatch = "the saved state does not match this model";
    private const int MaxDifferences = 5;

    /// <summary>Returns whether an error says that a state is that of another model.</summary>
    public static bool IsMismatch(InvalidDataException error) => error.Message.Contains(Mismatch, StringComparison.Ordinal);

    /// <summary>Lists this rank's parts of the model, the strategy's state and the optimizer's state, without copying them.</summary>
    /// <param name="strategy">The strategy, with the model attached.</param>
    /// <param name="model">The model.</param>
    /// <param name="optimizer">The optimizer of the strategy's parameters.</param>
    /// <param name="saved">
    /// The state that is about to be restored, so that optimizer state which does not exist yet is listed too; null when saving.
    /// </param>
    public static IReadOnlyList<StateTensor> ListParts(
        Strategy strategy, nn.Module model, optim.Optimizer optimizer, TrainingState? saved = null)
    {
        if (saved is not null) (strategy as IChoosesMethod)?.PrepareToRestore(saved);
        if (saved is not null && strategy.UpdatesLocally) strategy.GlobalBatch.PrepareToRestore(saved);
        IReadOnlyList<ParameterHolder> holders = strategy.LearnedHolders(model);
        return
        [
            .. holders.SelectMany(static holder => holder.Parts("model", holder.Parameter)).Select(part => AsTrained(part, strategy)),
            .. strategy.State(model),
            .. strategy.GlobalBatch.State(strategy),
            .. strategy.AddedState.SelectMany(static list => list()),
            .. strategy.FrozenBase is { } frozen ? [frozen.State()] : (StateTensor[])[],
            .. ListOptimizerParts(),
        ];

        IEnumerable<StateTensor> ListOptimizerParts()
        {
            if (strategy is not IServedModel servers) return OptimizerState.Of(optimizer, holders, saved?.OptimizerFields);
            // Parameter servers hold the optimizer's state. Restore pushes the saved tensors to them, so no parts are needed then.
            return saved is null ? servers.PullState() : [];
        }
    }

    /// <summary>Copies saved values into this rank's parts, resharding them as needed. Collective.</summary>
    /// <param name="saved">The saved state, from any world size.</param>
    /// <param name="parts">This rank's parts. The model's must all have been saved; any other missing part starts anew.</param>
    /// <param name="strategy">The strategy, which then rebuilds the state that it derives from the parts.</param>
    /// <param name="model">The model.</param>
    /// <returns>The names of the restored tensors.</returns>
    /// <exception cref="InvalidDataException">The state belongs to another model; the message says what differs.</exception>
    public static IReadOnlySet<string> Restore(TrainingState saved, IReadOnlyList<StateTensor> parts, Strategy strategy, nn.Module model)
    {
        saved = saved.WithTiedNames(model);
        if (strategy.FrozenBase?.DifferenceFrom(saved) is { } difference)
        {
            throw new InvalidDataException($"{Mismatch}: {difference}");
        }

        string[] differences =
        [
            .. parts.Where(static part => part.Kind == "model").Select(saved.DifferenceFrom).OfType<string>(),
            .. ListUnexpectedNames(saved, parts, strategy, model).Select(static name => $"this model has no '{name}'"),
        ];
        if (differences.Length > 0)
        {
            string more = differences.Length > MaxDifferences ? $", and {differences.Length - MaxDifferences} more" : "";
            if (strategy.FrozenBase is null && saved.Numbers(StateKinds.FrozenBase).Length > 0) more += "; it holds only LoRA adapters";
            throw new InvalidDataException(
                $"{Mismatch}: {string.Join("; ", differences.Take(MaxDifferences))}{more}");
        }

        using DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        IReadOnlySet<string> restored = saved.Restore(parts);
        (strategy as IServedModel)?.PushState(saved);
        strategy.OnRestored(model, restored);
        return restored;
    }

    /// <summary>
    /// Throws on every rank if an elastic job's surviving state lacks a part of the model. Otherwise, a rank that still has its shard would
    /// wait for one replacement after another. Collective.
    /// </summary>
    /// <exception cref="InvalidDataException">A parameter is lost; the message names it.</exception>
    public static void RequireFullModel(TrainingState state, IReadOnlyList<StateTensor> parts, Strategy strategy)
    {
        StateTensor? missing = parts.FirstOrDefault(part => part.Kind == "model" && !state.Covers(part));
        IReadOnlyList<string?> missingByRank = ValueCollectives.AllGather(strategy.Others.Groups, missing?.Parameter).Values;
        if (missingByRank.OfType<string>().FirstOrDefault() is not { } lost) return;
        throw new InvalidDataException(
            $"values of '{lost}' were lost with the ranks that held them, and there is no checkpoint: "
            + "to keep trained work, raise the redundancy or save checkpoints more often");
    }

    /// <summary>While the model holds averaged weights, points a parameter's part at the trained value that was set aside.</summary>
    private static StateTensor AsTrained(StateTensor part, Strategy strategy)
    {
        if (strategy.SetAsideValues?.GetValueOrDefault(part.Parameter) is not { } trained) return part;
        part.Value.Dispose();
        return part with { Value = trained.alias().DetachFromDisposeScope() };
    }

    /// <summary>Lists the saved parameters and buffers that no rank has, like PyTorch's <c>unexpected_keys</c>. Collective.</summary>
    private static IEnumerable<string> ListUnexpectedNames(
        TrainingState saved, IReadOnlyList<StateTensor> parts, Strategy strategy, nn.Module model)
    {
        string prefix = StateTensor.NameOf("model");
        string[] names = [.. saved.Names.Where(name => name.StartsWith(prefix, StringComparison.Ordinal)).Order(StringComparer.Ordinal)];
        // Files from other programs have a tied parameter under each of its names.
        HashSet<string> localNames = [.. parts.Select(static part => part.Name), .. model.state_dict().Keys.Select(name => prefix + name)];
        bool[] isHeld = Array.ConvertAll(names, localNames.Contains);
        foreach (var group in strategy.Others.Groups) isHeld = ValueCollectives.AnyTrue(group, isHeld);
        return names.Where((_, i) => !isHeld[i]).Select(name => name[prefix.Length..]);
    }
}
