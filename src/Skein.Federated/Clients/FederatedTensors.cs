using System.Security.Cryptography;
using Skein.Federated.Devices;
using Skein.Training.State;

namespace Skein.Federated.Clients;

/// <summary>The conventions by which every kind of federated client describes a module's tensors, and sends running statistics.</summary>
internal static class FederatedTensors
{
    /// <summary>
    /// The unit in which statistics travel, because a variance can be far above the limit of a fixed-point sum. A power of two loses no
    /// bit.
    /// </summary>
    public const float StatisticsUnit = 1024;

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
