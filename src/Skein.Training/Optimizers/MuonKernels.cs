using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Optimizers;

/// <summary>The arithmetic of a Muon step. No parameter or momentum changes before <see cref="Apply"/>.</summary>
/// <remarks>A GPU takes many matrices in each launch. A CPU's thread takes one at a time, which stays in its cache.</remarks>
/// <param name="options">The optimizer's settings.</param>
/// <param name="trainsInBFloat16">Whether the model's passes multiply in bfloat16.</param>
internal sealed class MuonKernels(MuonOptions options, bool trainsInBFloat16)
{
    /// <summary>Returns whether operators take many matrices at once on a tensor's device.</summary>
    public static bool IsBatched(Tensor tensor) => tensor.device_type == DeviceType.CUDA;

    /// <summary>Groups one or more whole matrices of one type and device.</summary>
    public static MatrixStack[] Stack(MatrixUpdate[] updates, int ranks) =>
        MatrixStack.Group(updates.Select(static update => update.Shape), ranks, IsBatched(updates[0].Parameter));

    /// <summary>Decides which matrices go to single threads, if so many ranks divide them.</summary>
    public MatrixThreads PlanThreads(IEnumerable<MatrixShape> shapes, bool areOnCpu, int ranks = 1) =>
        options.GivesThreadsMatrices && areOnCpu ? MatrixThreads.Plan(shapes, get_num_threads(), ranks) : default;

    /// <summary>Fills a flat tensor with the directions: the next momentum, or with Nesterov's method the one after it.</summary>
    public void WriteDirections(MatrixUpdate[] updates, Tensor flat, long? stride = null)
    {
        double kept = options.Nesterov ? options.Momentum * options.Momentum : options.Momentum;
        if (FusedOptimizer.IsPlain(flat, float32, flat.numel()) && Array.TrueForAll(updates, MomentumKernel.Suits))
        {
            long offset = 0;
            foreach (MatrixUpdate update in updates)
            {
                MomentumKernel.WriteDirection(update, kept, flat, offset);
                offset += stride ?? update.Parameter.numel();
            }

            return;
        }

        using DisposeScope scope = NewDisposeScope();
        Tensor[] directions = MatrixUpdate.Unflatten(updates, flat, stride);
        Foreach.Copy(directions, Array.ConvertAll(updates, static update => update.Gradient));
        flat.mul_(1 - kept);
        Tensor[] withMomentum = [.. directions.Where((_, index) => updates[index].Momentum is not null)];
        AddScaled(withMomentum, [.. updates.Select(static update => update.Momentum).OfType<Tensor>()], kept);
    }

    /// <summary>Returns the orthogonalized directions of a stack of whole matrices, as a flat tensor.</summary>
    public Tensor Orthogonalize(MatrixUpdate[] stack) => OrthogonalizePadded(stack, stack[0].Shape);

    /// <summary>Orthogonalizes the flat directions of a stack into a new flat tensor.</summary>
    public Tensor Orthogonalize(Tensor directions, MatrixShape shape)
    {
        long[] sizes = IsBatched(directions) ? [-1, shape.Rows, shape.Columns] : [shape.Rows, shape.Columns];
        using Tensor matrices = directions.view(sizes);
        using Tensor result = NewtonSchulz.Orthogonalize(matrices, ChooseType(directions, shape));
        return result.view(-1);
    }

    /// <summary>Updates the parameters and their momentum. It orthogonalizes the matrices unless the ranks have done so together.</summary>
    public void Apply(MatrixUpdate[] updates)
    {
        // Two threads must not write the same memory, as they would for parameters that share it.
        MatrixUpdate[] plain =
            [.. updates.Where(MomentumKernel.Suits).DistinctBy(static update => BorrowedTensor.Address(update.Parameter))];
        if (plain.Length > 0) ApplyInOnePass(plain);
        if (plain.Length < updates.Length) ApplyWithOperators([.. updates.Except(plain)]);
    }

    private void ApplyInOnePass(MatrixUpdate[] updates)
    {
        MatrixShape[] shapes = Array.ConvertAll(updates, static update => update.Shape);
        PlanThreads(shapes, areOnCpu: true).ForEach(shapes, index =>
        {
            MatrixUpdate update = updates[index];
            MomentumKernel.Apply(update, update.Orthogonalized ?? Orthogonalize([update]), options.Momentum);
        });
    }

    private void ApplyWithOperators(MatrixUpdate[] updates)
    {
        foreach (IEnumerable<MatrixUpdate> alike in updates.GroupBy(static update => (Foreach.KindOf(update.Parameter), update.Decay)))
        {
            int batchSize = IsBatched(alike.First().Parameter) ? updates.Length : 1;
            foreach (MatrixUpdate[] batch in alike.Chunk(batchSize))
            {
                UpdateParameters(batch);
                UpdateMomentum(batch);
            }
        }
    }

    // Rows of zeros stay zero, and change no other row's result.
    private Tensor OrthogonalizePadded(MatrixUpdate[] stack, MatrixShape padded)
    {
        Tensor first = stack[0].Parameter;
        using Tensor directions = empty(stack.Length * padded.Length, first.dtype, first.device);
        if (Array.Exists(stack, update => update.Shape != padded)) directions.zero_();
        WriteDirections(stack, directions, padded.Length);
        return Orthogonalize(directions, padded);
    }

    // Most CPUs have no fast bfloat16 products, and float16 has too small a range.
    private ScalarType ChooseType(Tensor directions, MatrixShape shape)
    {
        if (directions.dtype == float64) return float64;
        bool allowsBFloat16 = trainsInBFloat16 || directions.dtype == bfloat16;
        bool isLargeOnGpu = directions.device_type == DeviceType.CUDA && shape.Shorter > NewtonSchulz.LargestCheapSide;
        return allowsBFloat16 && isLargeOnGpu ? bfloat16 : float32;
    }

    private void UpdateParameters(MatrixUpdate[] batch)
    {
        Scale([.. batch.Select(static update => update.Parameter)], batch[0].Decay);
        if (batch[0].Orthogonalized is not null)
        {
            SubtractResults(batch);
            return;
        }

        // A rank that works alone launches every stack itself, and sends no padding anywhere.
        MatrixShape[] shapes = MatrixStack.PadSmallShapes(Array.ConvertAll(batch, static update => update.Shape));
        foreach (MatrixStack stack in MatrixStack.Group(shapes, ranks: 1, IsBatched(batch[0].Parameter)))
        {
            using DisposeScope scope = NewDisposeScope();
            MatrixUpdate[] stacked = stack.Pick(batch);
            MatrixUpdate.SetResults(stacked, OrthogonalizePadded(stacked, stack.Shape), stack.Shape.Length);
            SubtractResults(stacked);
        }
    }

    private static void SubtractResults(MatrixUpdate[] updates)
    {
        foreach (IGrouping<double, MatrixUpdate> alike in updates.GroupBy(static update => update.StepSize))
        {
            Tensor[] parameters = [.. alike.Select(static update => update.Parameter)];
            AddScaled(parameters, [.. alike.Select(static update => update.Orthogonalized!)], -alike.Key);
        }
    }

    private void UpdateMomentum(MatrixUpdate[] batch)
    {
        Tensor[] momenta = Array.ConvertAll(batch, static update => update.EnsureMomentum());
        Scale(momenta, options.Momentum);
        AddScaled(momenta, Array.ConvertAll(batch, static update => update.Gradient), 1 - options.Momentum);
        if (IsBatched(momenta[0])) return;
        using Tensor flushed = nn.functional.hardshrink(momenta[0], MomentumKernel.SmallestMomentum);
        momenta[0].copy_(flushed);
    }

    private static void Scale(Tensor[] tensors, double factor)
    {
        if (factor == 1) return;
        if (IsBatched(tensors[0])) Foreach.Scale(tensors, factor);
        else foreach (Tensor tensor in tensors) tensor.mul_(factor);
    }

    private static void AddScaled(Tensor[] targets, Tensor[] sources, double factor)
    {
        if (targets.Length > 0 && IsBatched(targets[0]))
        {
            Foreach.AddScaled(targets, sources, factor);
            return;
        }

        // In two operators: one would fuse the multiplication and addition on some CPUs only, so that replicas would round differently.
        for (int i = 0; i < targets.Length; i++)
        {
            using Tensor scaled = sources[i].mul(factor);
            targets[i].add_(scaled);
        }
    }
}
