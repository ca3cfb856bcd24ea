using Skein.Training.Checkpointing;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops.Check;

/// <summary>
/// Measures one update of an optimizer, from its reduced gradients to the changed weights, and undoes it to make room for a fixed change.
/// </summary>
/// <remarks>
/// ReLU and Adam magnify rounding, so two correct runs that really train soon differ as much as a wrong one. With the fixed change, all
/// runs have the same weights in every step. The weights must still move, or a teacher that follows them would not show that it is lost.
/// </remarks>
internal sealed class UpdateMeasurement(TracedUpdate update, bool isRecorded) : IDisposable
{
    // The length of a projection. It is a prime, so that the columns of a weight matrix spread over all its elements.
    private const int Buckets = 31;

    private readonly List<(Parameter Weights, Tensor Before, Tensor Gradient)> saved = [];

    // The names of the recorded gradients of each parameter or shard.
    private readonly List<(Parameter Weights, string Name)> recorded = [];

    public TracedUpdate Update => update;

    /// <summary>The parameters or shards that have a gradient.</summary>
    public IEnumerable<Parameter> Weights => saved.Select(static entry => entry.Weights);

    /// <summary>Projects the gradients, and copies the weights that are about to change.</summary>
    /// <param name="holders">This rank's parameters or shards that the optimizer updates.</param>
    /// <param name="prefix">Precedes the parameters' names.</param>
    /// <param name="divisor">The factor by which the gradients are too large.</param>
    public void Begin(IEnumerable<ParameterHolder> holders, string prefix, double divisor)
    {
        foreach (ParameterHolder holder in holders)
        {
            using DisposeScope scope = NewDisposeScope();
            if (ReadGradient(holder.Parameter) is not { } gradient) continue;
            // The program may clip or clear the gradient before the update is measured.
            Tensor before = holder.Parameter.detach().clone().DetachFromDisposeScope();
            saved.Add((holder.Parameter, before, gradient.detach().clone().DetachFromDisposeScope()));
            if (!isRecorded) continue;
            Tensor flat = gradient.reshape(-1);
            foreach (ParameterPiece piece in holder.Pieces)
            {
                TensorSlice slice = piece.Placement.Slice;
                update.AddGradient(prefix + piece.Name, Project(flat.narrow(0, piece.Offset, slice.Count), slice.First, divisor));
                recorded.Add((holder.Parameter, prefix + piece.Name));
            }
        }
    }

    public bool HaveWeightsChanged() => saved.Exists(static entry => !entry.Weights.Equals(entry.Before));

    /// <summary>Forgets the gradients of each model that the update has not changed. Call it before <see cref="Undo"/>.</summary>
    /// <remarks>A generator's loss also adds to the discriminator's old gradients, which a resume lacks and the program discards.</remarks>
    public void ForgetUnusedGradients(IEnumerable<LoopModel> models)
    {
        if (!HaveWeightsChanged()) return;
        foreach (LoopModel model in models)
        {
            HashSet<Parameter> own = new(model.Parameters, ModelParameters.Identity);
            if (saved.Exists(entry => own.Contains(entry.Weights) && !entry.Weights.Equals(entry.Before))) continue;
            foreach ((_, string name) in recorded.Where(entry => own.Contains(entry.Weights))) update.Gradients.Remove(name);
        }
    }

    /// <summary>Measures the optimizer's change, and gives the weights their earlier values.</summary>
    public void Undo()
    {
        using var noGradient = no_grad();
        foreach ((Parameter weights, Tensor before, Tensor gradient) in saved)
        {
            using DisposeScope scope = NewDisposeScope();
            if (isRecorded) update.Movement += (weights - before).mul_(gradient).abs().sum(float64).ToDouble();
            weights.copy_(before);
        }
    }

    public void Dispose()
    {
        foreach ((_, Tensor before, Tensor gradient) in saved)
        {
            before.Dispose();
            gradient.Dispose();
        }

        saved.Clear();
    }

    private static Tensor? ReadGradient(Parameter weights) => weights.grad is { is_sparse: true } sparse ? sparse.to_dense() : weights.grad;

    /// <summary>Lays the full parameter out in rows of <see cref="Buckets"/> elements, and sums them with pseudo-random factors.</summary>
    /// <param name="values">This rank's consecutive elements.</param>
    /// <param name="first">The index of the first of them in the full parameter.</param>
    /// <param name="divisor">Divides the result.</param>
    private static double[] Project(Tensor values, long first, double divisor)
    {
        (long firstRow, long offset) = Math.DivRem(first, Buckets);
        long rows = (offset + values.numel() + Buckets - 1) / Buckets;
        Tensor padded = zeros([rows * Buckets], float32, values.device);
        padded.narrow(0, offset, values.numel()).copy_(values);
        Tensor factors = arange(firstRow, firstRow + rows, float64, values.device).square().cos_().to(float32);
        Tensor sums = padded.view(rows, Buckets).mul_(factors.unsqueeze(1)).sum(dim: 0);
        return [.. sums.cpu().data<float>().Select(sum => sum / divisor)];
    }
}
