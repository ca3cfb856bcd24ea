using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Replication;

/// <summary>Does what a cosmic ray would, to try out whether anybody notices.</summary>
internal static class BitFlip
{
    /// <summary>
    /// Flips a bit of the largest element of one of the parameters: it stays a number, and the next updates do not hide it.
    /// </summary>
    /// <param name="holders">This rank's.</param>
    /// <param name="draw">Decides which of them, from 0.</param>
    /// <returns>Its name, and which element.</returns>
    public static string In(IReadOnlyList<ParameterHolder> holders, long draw)
    {
        ParameterHolder holder = holders[(int)(draw % holders.Count)];
        using DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        Tensor values = holder.Parameter.detach().view(-1);
        long index = values.abs().argmax().item<long>();
        Tensor element = values.narrow(0, index, 1), copy = HostStaging.ToHost(element);
        copy.bytes[^2] ^= 0x20;
        HostStaging.Upload(copy, element);
        return $"element {index} of {string.Join(", ", holder.Pieces.Select(static piece => piece.Name))}";
    }
}
