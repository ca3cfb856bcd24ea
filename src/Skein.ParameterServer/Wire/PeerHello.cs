namespace Skein.ParameterServer.Wire;

/// <summary>The peer that connects to a shard, as it says in the handshake: a worker, or the primary whose backup the shard is.</summary>
/// <param name="Worker">The worker's id, or <see cref="Primary"/>.</param>
/// <param name="Generation">The generation of the shard that the peer takes it for.</param>
/// <param name="Token">Proves that the peer is who it says.</param>
internal readonly record struct PeerHello(int Worker, long Generation, Guid Token)
{
    public const int Primary = -1;
    private const int Length = 28;

    public byte[] ToBytes() => [.. BitConverter.GetBytes(Worker), .. BitConverter.GetBytes(Generation), .. Token.ToByteArray()];

    /// <exception cref="InvalidDataException">It is not a hello.</exception>
    public static PeerHello Parse(ReadOnlySpan<byte> bytes) => bytes.Length == Length
        ? new PeerHello(BitConverter.ToInt32(bytes), BitConverter.ToInt64(bytes[4..]), new Guid(bytes[12..]))
        : throw new InvalidDataException($"the handshake message has {bytes.Length} bytes, expected {Length}");
}
