using System.Security.Cryptography;
using Skein.Federated.Devices;
using Skein.Training.Checkpointing;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>The conventions by which every kind of federated client describes a module's tensors, and sends running statistics.</summary>
internal static class FederatedTensors
{
    public const string Mean = "running_mean";

    /// <summary>
    /// The unit in which statistics travel, because a variance can be far above the limit of a fixed-point sum. A power of two loses no
    /// bit.
    /// </summary>
    public const float StatisticsUnit = 1024;

    private const string Variance = "running_var", Counter = "num_batches_tracked";

    public static bool IsCounter(string buffer) => buffer.EndsWith(Counter, StringComparison.Ordinal);

    public static bool IsVariance(string buffer) => buffer.EndsWith(Variance, StringComparison.Ordinal);

    /// <summary>Lists the running statistics and the counts of batches of those normalization layers that are not frozen.</summary>
    public static IEnumerable<(string Name, Tensor Buffer)> ListStatistics(nn.Module model, Func<nn.Module, bool> isFrozen) =>
        from layer in ModuleTree.Named(model).Prepend((Name: "", Module: model))
        where layer.Module is BatchNorm or InstanceNorm && !isFrozen(layer.Module)
        from entry in layer.Module.named_buffers(recurse: false)
        where entry.name is Mean or Variance or Counter
        select (layer.Name is "" ? entry.name : $"{layer.Name}.{entry.name}", entry.buffer);

    /// <summary>Returns a tensor's entry in a <see cref="ModelSignature"/>.</summary>
    public static (string, TensorRole, long[], string, byte[]) Describe(string name, Tensor tensor, TensorRole role)
    {
        byte[] hash = role is TensorRole.Trainable or TensorRole.Statistic ? [] : ComputeHash(tensor);
        return (name, role, tensor.shape, tensor.dtype.ToString(), hash);
    }

    /// <summary>Returns the SHA-256 of a tensor's values, on any device.</summary>
    public static byte[] ComputeHash(Tensor tensor)
    {
        using var hash = IncrementalHash.CreateHash(HashAlgorithmName.SHA256);
        TensorStream.Write(tensor, hash.AppendData);
        return hash.GetHashAndReset();
    }
}
