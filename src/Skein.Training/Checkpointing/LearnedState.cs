using Skein.Training.Optimizers;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>
/// The state that a rank has learned, as named parts: how it is told and taken, for a trainer and for a loop of one's own.
/// </summary>
internal static class LearnedState
{
    private const int MaxDifferences = 5;

    /// <summary>This rank's parts of the model, the strategy's state and the optimizer's, as they are.</summary>
    /// <param name="strategy">Has the model attached.</param>
    /// <param name="model">The model.</param>
    /// <param name="optimizer">Over what the strategy gave.</param>
    /// <param name="saved">What they are to take: also what it has for the optimizer, and this has not yet.</param>
    public static IReadOnlyList<StateTensor> ListParts(
        Strategy strategy, nn.Module model, optim.Optimizer optimizer, TrainingState? saved = null)
    {
        if (saved is not null) (strategy as IChoosesMethod)?.PrepareToRestore(saved);
        if (saved is not null && strategy.UpdatesLocally) strategy.GlobalBatch.PrepareToRestore(saved);
        IReadOnlyList<ParameterHolder> holders = strategy.LearnedHolders(model);
        return
        [
            .. holders.SelectMany(static holder => holder.Parts("model", holder.Parameter)).Select(part => WithTrainedValue(part, strategy)),
            .. strategy.State(model),
            .. strategy.GlobalBatch.State(strategy),
            .. strategy.AddedState.SelectMany(static list => list()),
            .. strategy.FrozenBase is { } frozen ? [frozen.State()] : (StateTensor[])[],
            .. strategy is not IServedModel served ? OptimizerState.Of(optimizer, holders, saved?.OptimizerFields)
                // Its names are known once it is read.
                : saved is not null ? [] : served.PullState(),
        ];
    }

    /// <summary>Gives parts the values that were saved. Collective.</summary>
    /// <param name="saved">Of whichever ranks.</param>
    /// <param name="parts">This rank's; all of the model has to be there, the rest begins anew where it is not.</param>
    /// <param name="strategy">Is told, to make anew what follows from them.</param>
    /// <param name="model">The model.</param>
    /// <returns>The names of those that have got values.</returns>
    /// <exception cref="InvalidDataException">It is of another model; says what differs.</exception>
    public static IReadOnlySet<string> Restore(TrainingState saved, IReadOnlyList<StateTensor> parts, Strategy strategy, nn.Module model)
    {
        saved = saved.WithTiedNames(model);
        if (strategy.FrozenBase?.DifferenceFrom(saved) is { } difference)
        {
            throw new InvalidDataException($"the saved state does not match this model: {difference}");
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
                $"the saved state does not match this model: {string.Join("; ", differences.Take(MaxDifferences))}{more}");
        }

        using DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        IReadOnlySet<string> restored = saved.Restore(parts);
        (strategy as IServedModel)?.PushState(saved);
        strategy.OnRestored(model, restored);
        return restored;
    }

    /// <summary>
    /// Fails on every rank if an elastic job's surviving state lacks a part of the model. A rank that still has its own shard would
    /// otherwise wait for one replacement after another. Collective.
    /// </summary>
    /// <exception cref="InvalidDataException">A parameter is lost; names it.</exception>
    public static void RequireFullModel(TrainingState state, IReadOnlyList<StateTensor> parts, Strategy strategy)
    {
        StateTensor? missing = parts.FirstOrDefault(part => part.Kind == "model" && !state.Covers(part));
        IReadOnlyList<string?> missingByRank = Agreement.Gather(strategy.Others.Groups, missing?.Parameter).All;
        if (missingByRank.OfType<string>().FirstOrDefault() is not { } lost) return;
        throw new InvalidDataException(
            $"values of '{lost}' were lost with the ranks that held them, and there is no checkpoint: "
            + "to keep trained work, raise the redundancy or save checkpoints more often");
    }

    /// <summary>Redirects a parameter's part to its trained value, so that saves and restores bypass an applied average.</summary>
    private static StateTensor WithTrainedValue(StateTensor part, Strategy strategy)
    {
        if (strategy.SetAsideValues?.GetValueOrDefault(part.Parameter) is not { } trained) return part;
        part.Value.Dispose();
        return part with { Value = trained.alias().DetachFromDisposeScope() };
    }

    /// <summary>The names of parameters and buffers that were saved and that no rank has. Collective.</summary>
    private static IEnumerable<string> ListUnexpectedNames(TrainingState saved, IReadOnlyList<StateTensor> parts, Strategy strategy, nn.Module model)
    {
        string prefix = StateTensor.NameOf("model");
        string[] names = [.. saved.Names.Where(name => name.StartsWith(prefix, StringComparison.Ordinal)).Order(StringComparer.Ordinal)];
        // Files of others have a tied parameter under each of its names.
        HashSet<string> localNames = [.. parts.Select(static part => part.Name), .. model.state_dict().Keys.Select(name => prefix + name)];
        bool[] isHeld = strategy.Others.Groups.Aggregate(
            Array.ConvertAll(names, localNames.Contains), static (any, group) => Agreement.Any(group, any));
        return names.Where((_, i) => !isHeld[i]).Select(name => name[prefix.Length..]);
    }
}
