using System.Runtime.CompilerServices;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Models;

/// <summary>
/// Exchanges the memory of parameters under graphs that have kept them, as <c>parameter.data = data</c> does in PyTorch. TorchSharp has
/// no such call, and <c>set_</c> would count as a change that a backward pass refuses; the operator is there for TorchScript.
/// </summary>
internal static class ParameterData
{
    // TorchScript's parser needs the end of the last line.
    private static readonly Lazy<jit.CompilationUnit> Script = new(static () => TorchScript.Compile(
        """
        def exchange(parameters: List[Tensor], data: List[Tensor]) -> None:
            for i in range(len(parameters)):
                parameters[i].set_data(data[i])

        def mark_written(parameters: List[Tensor]) -> None:
            for parameter in parameters:
                parameter.copy_(parameter)

        def count_writes(parameters: List[Tensor]) -> int:
            return sum([torch._version(parameter) for parameter in parameters])

        def list_writes(parameters: List[Tensor]) -> Tensor:
            return torch.tensor([torch._version(parameter) for parameter in parameters])

        """));

    /// <summary>Gives each parameter the memory and shape of a tensor.</summary>
    public static void Exchange(Tensor[] parameters, Tensor[] data)
    {
        using var noGradient = no_grad();
        Script.Value.invoke("exchange", parameters, data);
    }

    /// <summary>
    /// Counts an in-place operation for each parameter with a gradient, after a fused step. Its kernels leave the version counters alone,
    /// by which autograd and a <c>DistributedLoop</c> notice an update. This runs no kernel, since LibTorch skips a copy onto itself.
    /// </summary>
    public static void MarkUpdated(optim.Optimizer optimizer)
    {
        using DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        Tensor[] parameters = [.. optimizer.parameters().Where(static parameter => parameter.grad is not null)];
        if (parameters.Length > 0) Script.Value.invoke("mark_written", [(object)parameters]);
    }

    /// <summary>Returns the number of in-place operations that autograd has seen on the parameters and their views.</summary>
    public static long CountWrites(Tensor[] parameters)
    {
        if (parameters.Length == 0) return 0;
        using var count = (Scalar)Script.Value.invoke("count_writes", [(object)parameters]);
        return count.ToInt64();
    }

    /// <summary>Returns <see cref="CountWrites"/> for each of the parameters.</summary>
    public static long[] ListWrites(Tensor[] parameters)
    {
        using var counts = (Tensor)Script.Value.invoke("list_writes", [(object)parameters]);
        return counts.ToArray<long>();
    }

    /// <summary>
    /// A tensor of a shape in the place of values that are elsewhere: NaN wherever it is read, so that nothing that uses it goes unnoticed.
    /// All elements are one in memory, which LibTorch refuses to write but for filling them (<see cref="IsUntouched"/>).
    /// </summary>
    public static Tensor Withheld(Tensor like)
    {
        using Tensor element = full([], float.NaN, like.dtype, like.device);
        return element.expand(like.shape).DetachFromDisposeScope();
    }

    /// <summary>Checks that a model to which no strategy is attached has its values.</summary>
    /// <exception cref="InvalidOperationException">A strategy that had taken them was disposed; names a parameter.</exception>
    public static void CheckPresent(nn.Module model)
    {
        foreach ((string name, Tensor parameter) in model.named_parameters())
        {
            if (!MissingWeights.IsSharded(parameter)) continue;
            throw new InvalidOperationException(
                $"the parameter '{name}' has no values, because it was still sharded (ZeRO stage 3) when its strategy was disposed; call "
                + $"{nameof(ShardedDataParallel)}.{nameof(Strategy.FullState)} before disposing, and load the result into a new model");
        }
    }

    /// <summary>Tells whether a tensor of <see cref="Withheld"/> is still NaN.</summary>
    public static unsafe bool IsUntouched(Tensor withheld)
    {
        if (!HostStaging.IsAddressable(withheld))
        {
            using Tensor values = withheld.detach(), one = values.as_strided([1], [1]);
            return double.IsNaN(one.ReadNumber());
        }

        void* element = (void*)BorrowedTensor.StorageAddress(withheld);
        return withheld.dtype switch
        {
            ScalarType.Float64 => double.IsNaN(Unsafe.Read<double>(element)),
            ScalarType.Float16 => Half.IsNaN(Unsafe.Read<Half>(element)),
            ScalarType.BFloat16 => float.IsNaN((float)Unsafe.Read<System.Numerics.BFloat16>(element)),
            _ => float.IsNaN(Unsafe.Read<float>(element)),
        };
    }
}
