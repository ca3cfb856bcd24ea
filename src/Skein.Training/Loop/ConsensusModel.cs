using Skein.Training.Checkpointing;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Loop;

/// <summary>
/// The one model that represents all ranks during a fit. If the ranks have different weights, as in local SGD or gossip, it is the average
/// of their models; otherwise it is the model itself. The class also holds a copy of the best validated model, to restore after the fit.
/// Not thread-safe.
/// </summary>
internal sealed class ConsensusModel : IDisposable
{
    /// <summary>The name prefix of the best model's tensors in a checkpoint.</summary>
    public const string Kind = StateKinds.Best;

    private readonly Strategy strategy;
    private readonly nn.Module model;
    private StateTensor[]? best;

    /// <summary>Creates the consensus of a model that is attached to the strategy.</summary>
    /// <exception cref="NotSupportedException">The ranks never synchronize during a fit.</exception>
    public ConsensusModel(Strategy strategy, nn.Module model)
    {
        (this.strategy, this.model) = (strategy, model);
        if (strategy.AssignsSamplesDynamically || (ReplicasDiffer && strategy.Others.Groups.Count == 0))
        {
            throw new NotSupportedException(
                $"the ranks of this {strategy.GetType().Name} can join and leave, and synchronize only at the end of a fit, so they cannot "
                + $"validate during one: do not set {nameof(Trainer.Validation)}, and evaluate between fits");
        }
    }

    /// <summary>Whether a best model has been captured, which <see cref="RestoreBest"/> would restore.</summary>
    public bool HasBest => best is not null;

    // Not cached, because a strategy may change its method during a fit. Asynchronous workers (those with a queue) validate only after a
    // barrier, where their models are equal.
    private bool ReplicasDiffer => strategy.Queue is null && strategy.Layout.Holders(model)
        .Any(static holder => holder.Pieces.Any(static piece => piece.Placement.Rule == StateRule.Averaged));

    /// <summary>
    /// Runs <paramref name="body"/> with the averaged weights in the model, and then restores this rank's local weights. Collective.
    /// </summary>
    public T Run<T>(Func<T> body)
    {
        if (!ReplicasDiffer) return body();
        Tensor[] parameters = ListParameters();
        Tensor[] localValues = CopyToHost(parameters);
        try
        {
            AverageTrainableParameters();
            return body();
        }
        finally
        {
            CopyBackAndDispose(localValues, parameters);
        }
    }

    /// <summary>Copies the current parameters and buffers as the best model, and frees the previous copy.</summary>
    public void CaptureBest()
    {
        Dispose();
        StateTensor[] parts = ListModelState();
        best = [.. parts.Select(static part => part.Copy())];
        Dispose(parts);
    }

    /// <summary>Loads this rank's part of the best model from a saved state, if that state has a best model.</summary>
    public void LoadBest(TrainingState saved)
    {
        if (!saved.Names.Any(static name => name.StartsWith($"{StateTensor.NameOf(Kind)}.", StringComparison.Ordinal))) return;
        CaptureBest();
        saved.Restore(best!);
    }

    /// <summary>Returns the best model's tensors, for a checkpoint or an elastic recovery.</summary>
    public IEnumerable<StateTensor> State() =>
        best?.Select(static part => part with { Value = part.Value.alias().DetachFromDisposeScope() }) ?? [];

    /// <summary>Copies the best model, if there is one, back into the model. Collective; call it after the fit's last step.</summary>
    public void RestoreBest()
    {
        if (best is null) return;
        StateTensor[] parts = ListModelState();
        new TrainingState([best]).Restore(parts);
        Dispose(parts);
        Dispose();
        using var noGradient = no_grad();
        strategy.OnRestored(model, new HashSet<string>());
    }

    public void Dispose()
    {
        Dispose(best ?? []);
        best = null;
    }

    private static void Dispose(IEnumerable<StateTensor> parts)
    {
        foreach (StateTensor part in parts) part.Value.Dispose();
    }

    private StateTensor[] ListModelState() =>
    [
        .. strategy.LearnedHolders(model).SelectMany(static holder => holder.Parts(Kind, holder.Parameter)).Select(AsReplicated),
        .. strategy.State(model).Where(static part => part.Kind == "buffer").Select(static part => part with { Kind = Kind }),
    ];

    // The best model is an average that all ranks have alike, so it needs to be saved and recovered only once.
    private StateTensor AsReplicated(StateTensor part) =>
        strategy.Queue is null && part.Placement.Rule == StateRule.Averaged ? part with { Placement = new(part.Placement.Slice) } : part;

    // The tensors that the optimizer updates, and the model's parameters. The two differ if there are float32 master weights.
    private Tensor[] ListParameters()
    {
        IEnumerable<Tensor> held = strategy.Layout.Holders(model).Select(static holder => holder.Parameter);
        return [.. held.Concat(model.parameters()).Distinct(ModelParameters.Identity)];
    }

    private static Tensor[] CopyToHost(Tensor[] values)
    {
        using DisposeScope scope = NewDisposeScope();
        return [.. values.Select(static value => value.detach().to(CPU, copy: true).DetachFromDisposeScope())];
    }

    private static void CopyBackAndDispose(Tensor[] copies, Tensor[] values)
    {
        using var noGradient = no_grad();
        foreach ((Tensor copy, Tensor value) in copies.Zip(values))
        {
            value.copy_(copy);
            copy.Dispose();
        }
    }

    // Averages the tensors that the optimizer updates, which may be float32 master weights, and copies the result into the model.
    private void AverageTrainableParameters()
    {
        using var noGradient = no_grad();
        IEnumerable<Tensor> parameters = ModelParameters.Of(model).Select(static entry => entry.Parameter);
        foreach ((ParameterHolder holder, Tensor parameter) in strategy.Layout.Holders(model).Zip(parameters))
        {
            if (!holder.IsTrained) continue;
            Average(holder.Parameter);
            parameter.copy_(holder.Parameter);
        }
    }

    private void Average(Tensor value)
    {
        using DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        Tensor flat = HostStaging.ToHost(value.detach().to(float32)).view(-1);
        if (strategy.RelativeBatchSize != 1) flat = flat * strategy.RelativeBatchSize;
        strategy.Others.Groups[0].AllReduce(flat, ReduceOperation.Average);
        HostStaging.Upload(flat.view(value.shape), value);
    }
}
