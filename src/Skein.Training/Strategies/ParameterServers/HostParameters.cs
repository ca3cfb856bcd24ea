using System.Runtime.InteropServices;
using System.Security.Cryptography;
using Skein.ParameterServer.Client;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.ParameterServers;

/// <summary>
/// The parameters that the servers hold, in CPU memory, where the parameter-server client reads and writes them. A CPU parameter uses its
/// own memory. A parameter on another device has a staging copy, which <see cref="ToHost"/> and <see cref="ToDevice"/> synchronize.
/// </summary>
internal sealed class HostParameters : IDisposable
{
    // A parameter may have more bytes than a span can hold, so it is hashed in pieces.
    private const int PieceLength = 1 << 28;

    private readonly List<(Tensor Parameter, Tensor Host)> staged = [];

    /// <summary>Creates the staging copies, with the parameters' current values.</summary>
    public HostParameters(HeldParameters held) =>
        Memory = [.. held.All.Select(entry => new ParameterMemory(HostStaging.Address(Stage(entry.Parameter)), entry.Parameter.numel()))];

    /// <summary>The memory of each parameter, in the order of <see cref="HeldParameters.All"/>.</summary>
    public ParameterMemory[] Memory { get; }

    /// <summary>Copies the parameters into <see cref="Memory"/>, after something other than a pull has changed them.</summary>
    public void ToHost()
    {
        using var noGradient = no_grad();
        foreach ((Tensor parameter, Tensor host) in staged) HostStaging.Download(parameter, host);
    }

    /// <summary>Copies <see cref="Memory"/> into the parameters, after a pull.</summary>
    public void ToDevice()
    {
        if (staged.Count == 0) return;
        using var noGradient = no_grad();
        foreach ((Tensor parameter, Tensor host) in staged) HostStaging.Upload(host, parameter);
    }

    /// <summary>Returns a digest of <see cref="Memory"/>.</summary>
    public byte[] Digest()
    {
        using var hash = IncrementalHash.CreateHash(HashAlgorithmName.SHA256);
        foreach (ParameterMemory memory in Memory)
        {
            for (long start = 0; start < memory.Length; start += PieceLength)
            {
                hash.AppendData(MemoryMarshal.AsBytes(memory.Slice(start, (int)Math.Min(PieceLength, memory.Length - start))));
            }
        }

        return hash.GetHashAndReset();
    }

    public void Dispose()
    {
        foreach ((_, Tensor host) in staged) host.Dispose();
        staged.Clear();
    }

    private Tensor Stage(Tensor parameter)
    {
        if (HostStaging.IsAddressable(parameter)) return parameter;
        staged.Add((parameter, HostStaging.ToHost(parameter).DetachFromDisposeScope()));
        return staged[^1].Host;
    }
}
