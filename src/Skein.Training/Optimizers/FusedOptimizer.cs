using System.Runtime.InteropServices;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;
using TorchState = TorchSharp.Modules.OptimizerState;

namespace Skein.Training.Optimizers;

/// <summary>
/// Runs the step of TorchSharp's SGD, Adam and AdamW in one pass over memory and one parallel region, like <c>fused=True</c> in PyTorch.
/// The settings and state stay in the optimizer, so schedulers and checkpoints work as usual.
/// </summary>
/// <remarks>
/// An element's result depends neither on its position nor on the number of threads, which keeps sharded training bitwise equal to data
/// parallel. On Linux, SGD has the bits of TorchSharp's own step. Adam, and SGD on Windows, differ from it by rounding.
/// <para>The same pass divides the gradients by the loss's weight and scale and clips them, so callbacks see clipped gradients; only the
/// norm takes a pass of its own. Subnormal momentum is flushed to zero, because it would slow down the update.</para>
/// <para>
/// Fusing needs contiguous float32 tensors, or float64 for AdamW. It is off with <c>amsgrad</c>, <c>maximize</c>, <c>dampening</c> or a
/// derived optimizer class.
/// </para>
/// </remarks>
internal sealed class FusedOptimizer : IParallelBody
{
    // A block's gradient stays in the L1 cache between scaling and the update.
    private const int BlockLength = 4096;

    [ThreadStatic]
    private static FusedOptimizer? ofThread;

    private readonly List<ParameterUpdate> updates = [];
    private readonly List<(Parameter Parameter, TorchState State)> owners = [];
    private readonly HashSet<nint> addresses = [];
    private double scale;

    /// <summary>
    /// Multiplies the gradients of <paramref name="parameters"/> by <paramref name="scale"/>, and steps the optimizer: fused if possible.
    /// </summary>
    public static void Step(optim.Optimizer optimizer, IReadOnlyList<Parameter> parameters, double scale)
    {
        if (scale != 1 && (ofThread ??= new()).TryRun(optimizer, parameters, scale)) return;
        Gradients.Scale(parameters, scale);
        if (!TryStep(optimizer)) optimizer.step();
    }

    /// <summary>
    /// Does the same with a float32 scalar on the gradients' GPU. If it is NaN or infinite, no weight and no moment changes, although a
    /// fused step is still counted. The host waits for its value only if the step cannot be fused.
    /// </summary>
    public static void Step(optim.Optimizer optimizer, IReadOnlyList<Parameter> parameters, Tensor scale)
    {
        if (IsKnown(optimizer) && GpuOptimizer.TryStep((OptimizerHelper)optimizer, scale)) return;
        double value = scale.ReadNumber();
        if (double.IsFinite(value)) Step(optimizer, parameters, value);
    }

    /// <summary>Steps the optimizer, or returns false without a change if its type, settings or tensors are not supported.</summary>
    public static bool TryStep(optim.Optimizer optimizer) => (ofThread ??= new()).TryRun(optimizer, [], 1);

    /// <summary>
    /// Updates one thread's share of every parameter. LibTorch's operators divide a tensor in the same way, so a thread tends to find its
    /// part of the gradient in its own cache, and leaves there the weights that it reads next.
    /// </summary>
    public void Run(int thread, int threads)
    {
        foreach (ref readonly ParameterUpdate update in CollectionsMarshal.AsSpan(updates))
        {
            long blocks = (update.Length + BlockLength - 1) / BlockLength, share = (blocks + threads - 1) / threads;
            long end = Math.Min(update.Length, (thread + 1) * share * BlockLength);
            for (long start = thread * share * BlockLength; start < end; start += BlockLength)
            {
                update.Apply(start, (int)Math.Min(BlockLength, end - start), scale);
            }
        }
    }

    /// <summary>Counts a parameter's step and creates a missing momentum buffer. Returns its state's tensors and step number.</summary>
    public static (Tensor? First, Tensor? Second, long Step) Advance(Parameter parameter, TorchState state, FusedSettings settings) =>
        state switch
        {
            Adam.State adam => (adam.exp_avg, adam.exp_avg_sq, ++adam.step),
            AdamW.State adam => (adam.exp_avg, adam.exp_avg_sq, ++adam.step),
            SGD.State sgd when settings.Beta1 != 0 =>
                (sgd.momentum_buffer ??= zeros_like(parameter, requires_grad: false).DetachFromDisposeScope(), null, 0),
            _ => (null, null, 0),
        };

    /// <summary>Returns a parameter group's settings; null if they cannot be fused.</summary>
    public static FusedSettings? SettingsOf(OptimizerOptions options) => options switch
    {
        SGD.Options { maximize: false, dampening: 0 } sgd => new(
            sgd.nesterov == true ? FusedRule.NesterovSgd : FusedRule.Sgd, sgd.LearningRate!.Value, sgd.weight_decay!.Value,
            sgd.momentum!.Value),
        Adam.Options { maximize: false, amsgrad: false } adam => new(
            FusedRule.Adam, adam.LearningRate!.Value, adam.weight_decay!.Value, adam.beta1!.Value, adam.beta2!.Value, adam.eps!.Value),
        AdamW.Options { maximize: false, amsgrad: false } adam => new(
            FusedRule.AdamW, adam.LearningRate!.Value, adam.weight_decay!.Value, adam.beta1!.Value, adam.beta2!.Value, adam.eps!.Value),
        _ => null,
    };

    /// <summary>Returns whether a tensor is a contiguous one on the CPU, of a type and a length.</summary>
    public static bool IsPlain(Tensor? tensor, ScalarType type, long length) =>
        tensor is { IsInvalid: false, device_type: DeviceType.CPU, is_sparse: false }
        && tensor.dtype == type && tensor.numel() == length && tensor.is_contiguous();

    // A derived class may have a step of its own.
    private static bool IsKnown(optim.Optimizer optimizer)
    {
        Type type = optimizer.GetType();
        return type == typeof(SGD) || type == typeof(Adam) || type == typeof(AdamW) || type == typeof(DistributedAdam);
    }

    private bool TryRun(optim.Optimizer optimizer, IReadOnlyList<Parameter> scaled, double factor)
    {
        if (!IsKnown(optimizer)) return false;
        try
        {
            if (!TryCollect((OptimizerHelper)optimizer)) return factor == 1 && GpuOptimizer.TryStep((OptimizerHelper)optimizer);
            if (!Covers(scaled)) return false;
            scale = factor;
            IntraOpThreads.Run(this, AdvanceStates());
            return true;
        }
        finally
        {
            updates.Clear();
            owners.Clear();
            addresses.Clear();
        }
    }

    private bool TryCollect(OptimizerHelper optimizer)
    {
        List<TorchState> states = optimizer.state_dict().State;
        int index = 0;
        foreach (ParamGroup group in optimizer.ParamGroups.Cast<ParamGroup>())
        {
            if (SettingsOf(group.Options) is not { } settings) return false;
            foreach (Parameter parameter in group.Parameters)
            {
                if (!TryAdd(parameter, states[index++], settings)) return false;
            }
        }

        return true;
    }

    private bool TryAdd(Parameter parameter, TorchState state, FusedSettings settings)
    {
        using Tensor? gradient = parameter.grad;
        if (gradient is null) return true;
        ScalarType type = ScalarType.Float32;
        if (settings.Rule == FusedRule.AdamW && parameter.dtype == ScalarType.Float64)
        {
            (type, settings) = (ScalarType.Float64, settings with { Rule = FusedRule.DoubleAdamW });
        }

        long length = parameter.numel();
        bool isPlain = IsPlain(parameter, type, length) && IsPlain(gradient, type, length) && state switch
        {
            SGD.State sgd => sgd.momentum_buffer is null || IsPlain(sgd.momentum_buffer, type, length),
            Adam.State adam => IsPlain(adam.exp_avg, type, length) && IsPlain(adam.exp_avg_sq, type, length),
            AdamW.State adam => IsPlain(adam.exp_avg, type, length) && IsPlain(adam.exp_avg_sq, type, length),
            _ => false,
        };
        if (!isPlain) return false;
        var update = new ParameterUpdate
        {
            Settings = settings,
            Length = length,
            Values = BorrowedTensor.Address(parameter),
            Gradient = BorrowedTensor.Address(gradient),
        };
        // Two threads must not write the same memory, as they would for a parameter that is listed twice.
        if (length > 0 && !(addresses.Add(update.Values) && addresses.Add(update.Gradient))) return false;
        updates.Add(update);
        owners.Add((parameter, state));
        return true;
    }

    private bool Covers(IReadOnlyList<Parameter> parameters)
    {
        for (int i = 0; i < parameters.Count; i++)
        {
            using Tensor? gradient = parameters[i].grad;
            if (gradient is null) continue;
            if (gradient.is_sparse || (gradient.numel() > 0 && !addresses.Contains(BorrowedTensor.Address(gradient)))) return false;
        }

        return true;
    }

    /// <summary>Counts the step and creates missing momentum buffers. Returns the number of elements to update.</summary>
    private long AdvanceStates()
    {
        long elements = 0;
        for (int i = 0; i < updates.Count; i++)
        {
            ref ParameterUpdate update = ref CollectionsMarshal.AsSpan(updates)[i];
            (Tensor? first, Tensor? second, update.Step) = Advance(owners[i].Parameter, owners[i].State, update.Settings);
            update.First = first is null ? 0 : BorrowedTensor.Address(first);
            update.Second = second is null ? 0 : BorrowedTensor.Address(second);
            elements += update.Length;
        }

        return elements;
    }
}
