using System.Collections.Frozen;
using Skein.Training.Checkpointing;
using Skein.Training.Shrinking;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// A trainer callback that sets the smallest weights of each linear and convolutional layer to zero, and keeps them there. The share of
/// zeros rises along a cubic curve (Zhu and Gupta 2017, "To prune, or not to prune").
/// </summary>
/// <remarks>
/// Shapes do not change, so the model compresses well but runs no faster. The strategy's ranks must step together: a single process, data
/// parallel, sharded, pipeline or tensor parallel. Each rank holds one byte for every weight of the whole model. Masks and the schedule are
/// saved in checkpoints. Early stopping, and restoring the best model, can leave a model with fewer zeros.
/// With <c>--sparsity</c>, it prunes between 10% and 70% of the steps, and needs one worker, ddp or a model-parallel strategy.
/// </remarks>
public sealed class GradualPruning : ITrainerCallback, IDisposable
{
    internal const double DefaultEnd = 0.7;
    private const double DefaultStart = 0.1;
    private const int DefaultUpdates = 20;

    private readonly double sparsity;

    // True where a weight is pruned, in the shape of the whole parameter.
    private readonly Dictionary<string, Tensor> masks = [];
    private long start, end = -1;

    /// <param name="sparsity">The final share of zeros in each layer's weight: above 0 and below 1.</param>
    public GradualPruning(double sparsity) => this.sparsity = sparsity is > 0 and < 1
        ? sparsity
        : throw new ArgumentOutOfRangeException(nameof(sparsity), sparsity, "the sparsity must be above 0 and below 1");

    /// <summary>The step, counted across fits, at which pruning starts. Default: after 10% of the first fit.</summary>
    public long? StartStep { get; init; }

    /// <summary>The step at which the final sparsity is reached. Default: after 70% of the first fit; required for streams.</summary>
    public long? EndStep { get; init; }

    /// <summary>The number of steps between mask updates, 1 or more. Default: a twentieth of the schedule.</summary>
    public long? EverySteps { get; init; }

    /// <inheritdoc/>
    /// <exception cref="NotSupportedException">The strategy's ranks do not step together.</exception>
    /// <exception cref="InvalidOperationException">The schedule is empty, or its end is unknown.</exception>
    public void OnFitStart(FitContext fit)
    {
        ArgumentNullException.ThrowIfNull(fit);
        if (!fit.Strategy.Traits.StepsInLockstep)
        {
            throw new NotSupportedException(
                $"gradual pruning needs the same weights on all ranks in every step, which {fit.Strategy.GetType().Name} does not give: "
                + $"use {nameof(DataParallel)} or a model-parallel strategy");
        }

        if (end < 0) Plan(fit);
        HashSet<string> weights =
        [
            .. ModuleTree.Named(fit.Model).Prepend((Name: "", Module: fit.Model))
                .Where(static entry => QuantizedLayer.Supports(entry.Module))
                .Select(static entry => $"{entry.Name}.weight".TrimStart('.')),
        ];
        // A weight that is tied to an embedding table has the table's name first, and stays dense.
        weights.IntersectWith(fit.Model.named_parameters().DistinctBy(static entry => (Tensor)entry.parameter, ModelParameters.Identity)
            .Where(static entry => entry.parameter.requires_grad).Select(static entry => entry.name));
        foreach ((string name, Tensor value) in fit.Strategy.FullParameters(fit.Model))
        {
            if (!weights.Contains(name)) continue;
            if (!masks.ContainsKey(name)) masks[name] = zeros(value.shape, ScalarType.Byte).DetachFromDisposeScope();
            fit.ExtraState.Register($"pruning.mask.{name}", masks[name]);
        }

        fit.ExtraState.Register("pruning.start", () => start, saved => start = (long)saved);
        fit.ExtraState.Register("pruning.end", () => end, saved => end = (long)saved);
    }

    /// <inheritdoc/>
    public void OnStepEnd(FitContext fit, StepInfo info)
    {
        ArgumentNullException.ThrowIfNull(fit);
        long step = fit.Position.TotalSteps, every = EverySteps ?? Math.Max(1, (end - start) / DefaultUpdates);
        if (step <= start) return;
        if (step == end || (step < end && (step - start) % every == 0))
        {
            double current = sparsity * (1 - Math.Pow(1 - ((double)(step - start) / (end - start)), 3));
            UpdateMasks(fit, current);
            fit.Log("sparsity", current);
        }

        ApplyMasks(fit);
    }

    /// <summary>Frees the masks.</summary>
    public void Dispose()
    {
        foreach (Tensor mask in masks.Values) mask.Dispose();
        masks.Clear();
    }

    private static Tensor Select(Tensor whole, TensorSlice slice)
    {
        for (int axis = 0; axis < slice.Shape.Count; axis++) whole = whole.narrow(axis, slice.Starts[axis], slice.Lengths[axis]);
        return whole.flatten().narrow(0, slice.First, slice.Count);
    }

    private void Plan(FitContext fit)
    {
        long before = fit.Position.TotalSteps - fit.Steps;
        long last = EndStep ?? before + (long)Math.Ceiling(DefaultEnd * (fit.ScheduledSteps ?? throw new InvalidOperationException(
            $"the number of steps is not known in advance: set {nameof(GradualPruning)}.{nameof(EndStep)}")));
        start = StartStep ?? before + (long)((last - before) * DefaultStart / DefaultEnd);
        end = start >= 0 && last > start && EverySteps is null or > 0 ? last : throw new InvalidOperationException(
            $"cannot prune from step {start} to step {last}: the end must follow the start, and {nameof(EverySteps)} must be at least 1");
    }

    private void UpdateMasks(FitContext fit, double current)
    {
        foreach ((string name, Tensor value) in fit.Strategy.FullParameters(fit.Model))
        {
            if (!masks.TryGetValue(name, out Tensor? mask)) continue;
            using var scope = NewDisposeScope();
            // The optimizer has just moved the pruned weights away from zero, but they stay pruned.
            Tensor magnitudes = value.detach().abs().to(float32).cpu().masked_fill(mask.to(ScalarType.Bool), -1).flatten();
            mask.view(-1).index_fill_(0, magnitudes.argsort().narrow(0, 0, (long)Math.Round(current * mask.numel())), 1);
        }
    }

    private void ApplyMasks(FitContext fit)
    {
        using var noGradient = no_grad();
        foreach (ParameterHolder holder in fit.Strategy.Layout.Holders(fit.Model))
        {
            foreach (ParameterPiece piece in holder.Pieces)
            {
                if (!masks.TryGetValue(piece.Name, out Tensor? mask)) continue;
                using var scope = NewDisposeScope();
                Tensor pruned = Select(mask, piece.Placement.Slice).to(ScalarType.Bool, holder.Parameter.device);
                Tensor all = holder.Parameter.detach();
                if (pruned.numel() == all.numel()) all.masked_fill_(pruned.reshape(all.shape), 0);
                else all.view(-1).narrow(0, piece.Offset, pruned.numel()).masked_fill_(pruned, 0);
            }
        }

        // Shards and master weights were changed, from which the model takes its values.
        fit.Strategy.OnRestored(fit.Model, FrozenSet<string>.Empty);
    }
}
