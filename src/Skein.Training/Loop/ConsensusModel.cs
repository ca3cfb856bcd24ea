using Skein.Collectives;
using Skein.Training.Checkpointing;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// The model that the ranks have in common while they train: where each trains by itself, the mean of theirs. Can be kept, and be put back
/// after the fit. Not thread-safe.
/// </summary>
internal sealed class ConsensusModel : IDisposable
{
    /// <summary>The kind of state that a kept model is.</summary>
    public const string Kind = StateKinds.Best;

    private readonly Strategy strategy;
    private readonly nn.Module model;
    private StateTensor[]? best;

    /// <summary>The attached model's.</summary>
    /// <exception cref="NotSupportedException">The ranks never meet while they train.</exception>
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

    /// <summary>Whether a model has been kept, which <see cref="RestoreBest"/> would put back.</summary>
    public bool HasBest => best is not null;

    // Looked up each time, because a strategy may change its method during a fit. Ranks with a queue validate only after they have met.
    private bool ReplicasDiffer => strategy.Queue is null && strategy.Layout.Holders(model)
        .Any(static holder => holder.Pieces.Any(static piece => piece.Placement.Rule == StateRule.Averaged));

    /// <summary>
    /// Runs <paramref name="body"/> while the model is the common one; afterwards it has this rank's values again. Collective.
    /// </summary>
    public T Run<T>(Func<T> body)
    {
        if (!ReplicasDiffer) return body();
        Tensor[] values = ListParameters(), own = CopyToHost(values);
        try
        {
            AverageTrainableParameters();
            return body();
        }
        finally
        {
            CopyBackAndDispose(own, values);
        }
    }

    /// <summary>Keeps parameters and buffers as they are, in place of what was kept before.</summary>
    public void CaptureBest()
    {
        Dispose();
        StateTensor[] parts = ListModelState();
        best = [.. parts.Select(static part => part.Copy())];
        Dispose(parts);
    }

    /// <summary>Keeps this rank's part of what other ranks had kept, if they had.</summary>
    public void LoadBest(TrainingState saved)
    {
        if (!saved.Names.Any(static name => name.StartsWith($"{StateTensor.NameOf(Kind)}.", StringComparison.Ordinal))) return;
        CaptureBest();
        saved.Restore(best!);
    }

    /// <summary>Returns what is kept, should the fit go on elsewhere.</summary>
    public IEnumerable<StateTensor> State() =>
        best?.Select(static part => part with { Value = part.Value.alias().DetachFromDisposeScope() }) ?? [];

    /// <summary>Gives the model what was kept, if anything was. Collective; not within a fit.</summary>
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

    // Ranks with weights of their own keep their average, which therefore needs to be saved and recovered only once.
    private StateTensor AsReplicated(StateTensor part) =>
        strategy.Queue is null && part.Placement.Rule == StateRule.Averaged ? part with { Placement = new(part.Placement.Slice) } : part;

    // Where ranks have whole models of their own, also what the optimizer's values are rounded to.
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

    // The model has rounded what its optimizer has in single precision.
    private void AverageTrainableParameters()
    {
        using var noGradient = no_grad();
        IEnumerable<Tensor> parameters = ModelParameters.Of(model).Select(static entry => entry.Parameter);
        foreach ((ParameterHolder holder, Tensor own) in strategy.Layout.Holders(model).Zip(parameters))
        {
            if (!holder.IsTrained) continue;
            Average(holder.Parameter);
            own.copy_(holder.Parameter);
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
