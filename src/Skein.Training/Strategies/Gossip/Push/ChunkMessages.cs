using System.Runtime.InteropServices;
using Skein.Core.Work;

namespace Skein.Training.Strategies.Gossip.Push;

/// <summary>
/// Encodes the messages of push gossip's work queue, as arrays of 64-bit integers. A <see cref="ChunkClient"/> requests a chunk, which is a
/// part of a global batch. The <see cref="ChunkServer"/> answers with a grant, which has the chunk and the job's progress.
/// </summary>
internal static class ChunkMessages
{
    public static byte[] Encode(ChunkRequest request) => ToBytes([request.Step, request.FirstUnfinished, request.WantsBarrier ? 1 : 0]);

    public static byte[] Encode(ChunkGrant grant) =>
        ToBytes([grant.Chunk, grant.BarrierStep, grant.Next.Length, .. grant.Next, .. grant.Held]);

    /// <exception cref="InvalidDataException">The message is malformed.</exception>
    public static ChunkRequest ReadRequest(ReadOnlySpan<byte> message) => MemoryMarshal.Cast<byte, long>(message) switch
    {
        [>= 0 and long step, >= 0 and long firstUnfinished, long wantsBarrier] => new(step, firstUnfinished, wantsBarrier != 0),
        _ => throw new InvalidDataException($"received a malformed request for work of {message.Length} bytes"),
    };

    /// <exception cref="InvalidDataException">The message is malformed.</exception>
    public static ChunkGrant ReadGrant(ReadOnlySpan<byte> message) => MemoryMarshal.Cast<byte, long>(message) switch
    {
        [>= 0 and long chunk, long barrierStep, > 0 and long nextLength, .. var chunks] when nextLength <= chunks.Length =>
            new(chunk, barrierStep, [.. chunks[..(int)nextLength]], [.. chunks[(int)nextLength..]]),
        _ => throw new InvalidDataException($"rank 0 sent a malformed grant of work of {message.Length} bytes"),
    };

    private static byte[] ToBytes(ReadOnlySpan<long> numbers) => [.. MemoryMarshal.AsBytes(numbers)];
}
