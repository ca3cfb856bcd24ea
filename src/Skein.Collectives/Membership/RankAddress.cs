namespace Skein.Collectives.Membership;

/// <summary>A rank's host identity and listening address.</summary>
/// <param name="HostId">Equal for ranks that can share memory.</param>
/// <param name="Host">The listener's address.</param>
/// <param name="Port">The listener's port.</param>
internal sealed record RankAddress(string HostId, string Host, int Port)
{
    /// <summary>
    /// Returns an identifier of this machine for the current boot. Containers with separate process namespaces count as different hosts.
    /// </summary>
    public static string LocalHostId() => SystemProcesses.Current.HostId;

    /// <summary>Serializes the address as UTF-8 text, which <see cref="Parse"/> reads.</summary>
    public byte[] Encode() => Encoding.UTF8.GetBytes($"{HostId}|{Host}|{Port}");

    internal static RankAddress Parse(string text)
    {
        string[] parts = text.Split('|');
        return parts.Length == 3 && int.TryParse(parts[2], out int port) && port is >= 0 and <= ushort.MaxValue
            ? new RankAddress(parts[0], parts[1], port)
            : throw new RendezvousException(
                "the rendezvous store contains a malformed rank address; check that all ranks run the same version of Skein");
    }
}
