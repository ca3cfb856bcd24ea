using System.Numerics.Tensors;
using System.Runtime.InteropServices;
using Google.Protobuf;

namespace Skein.Federated.Server.Sites;

/// <summary>The steps of one session. A step is complete when every site has sent its part. Not thread-safe.</summary>
internal sealed class Lockstep(SiteSession session)
{
    private readonly HashSet<int> arrived = [];
    private SiteStep.Types.Kind kind;
    private byte[] content = [];
    private long step, roundTrips, sumBytes;
    private StepReply? previous;

    public SiteSession Session => session;

    /// <summary>The sites that have sent their part of the open step.</summary>
    public ICollection<int> Arrived => arrived;

    /// <summary>Takes a site's part, which counts once however often it is sent. Returns false if it contradicts another's.</summary>
    public bool TryAdd(int client, SiteStep part)
    {
        if (part.Step < step || arrived.Contains(client)) return true;
        ReadOnlySpan<byte> own = part.Content.Span;
        if (part.Step > step) return false;
        if (arrived.Count == 0) (kind, content) = (part.Kind, own.ToArray());
        else if (part.Kind != kind || own.Length != content.Length) return false;
        else if (kind == SiteStep.Types.Kind.Sum) Add(MemoryMarshal.Cast<byte, long>(content.AsSpan()), own);
        else if (!own.SequenceEqual(content)) return false;
        return arrived.Add(client);

        static void Add(Span<long> sum, ReadOnlySpan<byte> own) => TensorPrimitives.Add(sum, MemoryMarshal.Cast<byte, long>(own), sum);
    }

    /// <summary>Completes the open step if no part is missing. A record is durable before any site learns that.</summary>
    public async Task<bool> TryCompleteAsync(SiteLog log)
    {
        if (arrived.Count < session.Keys.Count) return false;
        if (kind == SiteStep.Types.Kind.Sum)
        {
            (roundTrips, sumBytes) = (roundTrips + 1, sumBytes + content.Length);
        }
        else
        {
            await log.AddAsync(new(content, kind == SiteStep.Types.Kind.LastRecord, [.. arrived.Order()], roundTrips + 1, sumBytes));
            (roundTrips, sumBytes, content) = (0, 0, []);
        }

        (step, previous) = (step + 1, new() { Sum = UnsafeByteOperations.UnsafeWrap(content) });
        arrived.Clear();
        return true;
    }

    /// <summary>Returns the result of a step; null unless it is the last complete one.</summary>
    public StepReply? ResultOf(long asked) => asked == step - 1 ? previous : null;
}
