using Skein.Training.Kernels.Cuda;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Kernels;

/// <summary>
/// A differentiable operator with one output, which does less work than the LibTorch operators that it replaces in a built-in network. The
/// static members say where such operators may run, and every operator's selection rule starts from them.
/// </summary>
/// <remarks>
/// <para>
/// A tracer cannot see inside these operators, and most have no second derivative. On a CPU, only the training steps of jobs use them. They
/// compute in float32 there, and under <c>bf16-mixed</c> all but Winograd's convolution round only their results.
/// </para>
/// <para>On a GPU, every pass of a built-in network uses the kernels that have passed their <see cref="KernelCheck"/>.</para>
/// <para>Synchronized batch norm is such an operator too, but runs in any program and on any device, and has a second derivative.</para>
/// </remarks>
internal abstract class FusedOperator : GraphOperator
{
    private static readonly AsyncLocal<bool> IsGpuExcluded = new();

    [ThreadStatic]
    private static bool current;

    /// <summary>Whether this thread may fuse operators on the CPU.</summary>
    public static bool IsEnabled => current;

    /// <summary>Changes this thread's setting for the CPU until the result is disposed.</summary>
    public static Scope Enable(bool isEnabled = true)
    {
        var scope = new Scope(current);
        current = isEnabled;
        return scope;
    }

    /// <summary>
    /// Keeps the calling code, and the threads that it starts, from fusing operators on GPUs until the result is disposed.
    /// </summary>
    public static IDisposable ExcludeGpus()
    {
        bool before = IsGpuExcluded.Value;
        IsGpuExcluded.Value = true;
        return new Core.OnDispose(() => IsGpuExcluded.Value = before);
    }

    /// <summary>Returns whether the operators are enabled, and this tensor belongs to a pass in float32 on a CPU.</summary>
    public static bool Accepts(Tensor tensor) =>
        IsEnabled && !Autocast.IsOn && tensor is { dtype: ScalarType.Float32, device_type: DeviceType.CPU, NumberOfElements: > 0 };

    /// <summary>Returns whether the operators are enabled, and this tensor belongs to a CPU's pass under autocast to bfloat16.</summary>
    public static bool AcceptsMixed(Tensor tensor) =>
        IsEnabled && Autocast.Current is { Type: ScalarType.BFloat16 }
        && tensor is { dtype: ScalarType.Float32 or ScalarType.BFloat16, device_type: DeviceType.CPU, NumberOfElements: > 0 };

    /// <summary>Returns whether a tensor has elements on a GPU on which operators may be fused.</summary>
    public static bool AcceptsGpu(Tensor tensor) =>
        tensor is { device_type: DeviceType.CUDA, NumberOfElements: > 0 } && !IsGpuExcluded.Value;

    /// <summary>Returns the output, and adds to a list the tensors that the backward pass needs.</summary>
    protected abstract Tensor Forward(Tensor[] inputs, List<Tensor> saved);

    /// <summary>Returns each input's gradient, if it needs one. It must not change its arguments: a pipeline may call it twice.</summary>
    protected abstract Tensor[] Backward(Tensor gradient, List<Tensor> saved);

    /// <inheritdoc cref="GraphOperator.RunAll"/>
    protected Tensor Run(params Tensor[] inputs) => RunAll(inputs)[0];

    protected sealed override Tensor[] ForwardAll(Tensor[] inputs, List<Tensor> saved) => [Forward(inputs, saved)];

    protected sealed override Tensor?[] BackwardAll(Tensor?[] gradients, List<Tensor> saved) => Backward(gradients[0]!, saved);

    /// <summary>The time during which the operators are enabled.</summary>
    public readonly struct Scope(bool before) : IDisposable
    {
        public void Dispose() => current = before;
    }
}
