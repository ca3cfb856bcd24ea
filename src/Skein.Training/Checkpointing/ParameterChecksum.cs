using System.Security.Cryptography;
using Skein.Core.Notices;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>Computes a model's checksum: the SHA-256 of its parameters as little-endian float32, in <c>state_dict</c> order.</summary>
internal static class ParameterChecksum
{
    // Bounds the memory of widening a half-precision parameter.
    private const long PieceElements = 1 << 20;

    /// <summary>Returns the checksum of an unsharded model in this process.</summary>
    /// <returns>64 lower-case hexadecimal digits.</returns>
    public static string Of(nn.Module model)
    {
        using var hash = IncrementalHash.CreateHash(HashAlgorithmName.SHA256);
        foreach ((_, Parameter parameter) in model.named_parameters()) Append(hash, parameter);
        return Convert.ToHexStringLower(hash.GetHashAndReset());
    }

    /// <summary>Returns the model's checksum after verifying that it is the same on all ranks. All ranks must call it together.</summary>
    /// <param name="strategy">The strategy that trained the model, with the model attached.</param>
    /// <param name="model">The trained model, the same module on every rank.</param>
    /// <returns>64 lower-case hexadecimal digits.</returns>
    /// <exception cref="InvalidOperationException">The ranks' parameters differ; the message names the ranks.</exception>
    public static string Agree(Strategy strategy, nn.Module model)
    {
        using var hash = IncrementalHash.CreateHash(HashAlgorithmName.SHA256);
        HashSet<string> hashed = [.. model.named_parameters().Select(static entry => entry.name)];
        // The state is gathered lazily, one tensor at a time.
        foreach (var _ in HashWhileEnumerating(strategy.StateOfRanks(model), hashed, hash)) { }

        byte[] localHash = hash.GetHashAndReset();
        // The strategy gathers only doubles, so each byte of the hash travels as one.
        double[] numbers = [.. localHash.Select(static value => (double)value)];
        IEnumerable<(int Rank, double[] Numbers)> others = strategy.Gather(numbers).Index();
        int[] different = [.. others.Where(other => !other.Numbers.SequenceEqual(numbers)).Select(static other => other.Rank)];
        if (different.Length > 0)
        {
            throw new InvalidOperationException(
                $"after training the parameters of rank {strategy.Rank} differ from those of rank {RankList.Format(different)}");
        }

        return Convert.ToHexStringLower(localHash);
    }

    /// <summary>Passes a model's state through, and adds the tensors named in <paramref name="hashed"/> to the hash.</summary>
    internal static IEnumerable<(string Name, Tensor Value)> HashWhileEnumerating(
        IEnumerable<(string Name, Tensor Value)> state, HashSet<string> hashed, IncrementalHash hash)
    {
        // TorchSharp lists parameters in the order of state_dict.
        foreach ((string name, Tensor value) in state)
        {
            if (hashed.Contains(name)) Append(hash, value);
            yield return (name, value);
        }
    }

    private static void Append(IncrementalHash hash, Tensor value)
    {
        using Tensor detached = value.detach(), flat = detached.reshape(-1);
        for (long start = 0; start < flat.numel(); start += PieceElements)
        {
            using DisposeScope scope = NewDisposeScope();
            Tensor piece = flat.narrow(0, start, Math.Min(PieceElements, flat.numel() - start)).cpu();
            TensorStream.Write(piece.to(float32), hash.AppendData);
        }
    }
}
