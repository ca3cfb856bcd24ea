using static TorchSharp.torch;

namespace Skein.Training.Kernels.Cuda;

/// <summary>A small problem for one variant of a GPU kernel, such as one width and one set of types. Equal trials run only once.</summary>
internal interface IKernelTrial
{
    /// <summary>What the kernel computes, for a note.</summary>
    string Name { get; }

    /// <summary>Returns the inputs on the CPU, in the kernel's types. Those that require a gradient have it compared too.</summary>
    Tensor[] CreateInputs(TrialValues values);

    /// <summary>Runs the kernel on copies of the inputs on the GPU.</summary>
    Tensor[] RunKernel(Tensor[] inputs);

    /// <summary>Computes the same outputs with LibTorch's operators, from copies on the CPU whose real numbers are float32.</summary>
    Tensor[] RunReference(Tensor[] inputs);
}

/// <summary>Draws the inputs of a trial from a generator of its own, so that a check changes no random number of the training.</summary>
internal sealed class TrialValues : IDisposable
{
    private readonly Generator generator = new(seed: 1);

    /// <summary>Returns normally distributed values that require a gradient.</summary>
    public Tensor DrawTrained(ScalarType type, params long[] shape) => Draw(type, shape).requires_grad_();

    public Tensor Draw(ScalarType type, params long[] shape) => randn(shape, float32, CPU, generator: generator).to(type);

    /// <summary>Returns integers from 0 to below a limit.</summary>
    public Tensor DrawIndices(long limit, params long[] shape) => randint(limit, shape, int64, CPU, generator: generator);

    public void Dispose() => generator.Dispose();
}
