using System.Text;
using Google.Protobuf;
using Microsoft.Extensions.Logging;
using Skein.Federated.Devices.Client;

namespace Skein.Federated.Devices.Sites;

/// <summary>
/// A device's part in a computation that all sites run in lockstep, as trees are grown. They add up vectors through the coordinator, and
/// have it store a record of each result. When a site leaves or restarts, the session breaks, and the next resumes from the records.
/// It owns none of its arguments. Not thread-safe.
/// </summary>
internal sealed class SiteClient(
    CoordinatorConnection coordinator, DeviceState state, PolicyGuard policy, FederatedClientOptions options,
    CancellationToken cancellationToken)
{
    /// <summary>The <see cref="FederatedClientOptions.ReceiveWindow"/> with which a part of a sum takes one round trip.</summary>
    public const int Window = 2 * PartValues * sizeof(long);

    private const int PartValues = 1 << 16;

    private readonly List<byte[]> records = [];
    private ByteString session = ByteString.Empty;
    private SessionMasks? masks;
    private long step;

    /// <summary>The records that the coordinator has stored.</summary>
    public IReadOnlyList<byte[]> Records => records;

    /// <summary>Runs sessions until the training has ended, and returns all records.</summary>
    /// <param name="settings">The text that all sites must agree on.</param>
    /// <param name="work">Resumes from <see cref="Records"/>, and stores the last one. It runs on a thread of its own.</param>
    public async Task<IReadOnlyList<byte[]>> RunAsync(string settings, Action<SiteClient> work)
    {
        for (bool isFirst = true; await GatherAsync(settings, isFirst).ConfigureAwait(false); isFirst = false)
        {
            try
            {
                await Task.Factory.StartNew(() => work(this), cancellationToken, TaskCreationOptions.LongRunning, TaskScheduler.Default)
                    .ConfigureAwait(false);
            }
            catch (BrokenSessionException)
            {
                options.Logger.LogWarning("a site or the coordinator has left or joined; resuming after round {Round}", records.Count);
            }
        }

        return records;
    }

    /// <summary>Replaces a vector by its sum over all sites.</summary>
    public async Task SumAsync(Memory<long> values)
    {
        for (int first = 0; first < values.Length; first += PartValues)
        {
            Memory<long> part = values.Slice(first, Math.Min(PartValues, values.Length - first));
            masks?.Hide(part.Span);
            var own = ByteString.CopyFrom(MemoryMarshal.AsBytes(part.Span));
            ByteString sum = await SendAsync(SiteStep.Types.Kind.Sum, own).ConfigureAwait(false);
            if (sum.Length != own.Length) throw new FederatedException($"{options.Server} sent a sum of the wrong length");
            sum.Span.CopyTo(MemoryMarshal.AsBytes(part.Span));
            masks?.Advance(part.Span);
        }
    }

    /// <summary>Has the coordinator store a record, which must be the same at all sites.</summary>
    public async Task StoreAsync(byte[] record, bool isLast)
    {
        await SendAsync(isLast ? SiteStep.Types.Kind.LastRecord : SiteStep.Types.Kind.Record, ByteString.CopyFrom(record))
            .ConfigureAwait(false);
        records.Add(record);
    }

    private async Task<ByteString> SendAsync(SiteStep.Types.Kind kind, ByteString content)
    {
        var message = new SiteStep { Session = session, Step = step++, Kind = kind, Content = content };
        while (true)
        {
            StepReply reply = await coordinator.StepAsync(message, cancellationToken).ConfigureAwait(false);
            if (reply.HasSum) return reply.Sum;
            if (reply.IsBroken) throw new BrokenSessionException();
        }
    }

    // Returns false if the training has ended.
    private async Task<bool> GatherAsync(string settings, bool isFirst)
    {
        var fresh = new SessionMasks(state.Identity.Client!.Value, state.Identity.ToSigner());
        for (; ; isFirst = false)
        {
            var request = new GatherRequest { Key = fresh.SignedKey, Records = records.Count, IsFirst = isFirst };
            GatherReply reply = await coordinator.GatherAsync(request, cancellationToken).ConfigureAwait(false);
            records.AddRange(reply.Records.Select(static record => record.ToByteArray()));
            if (reply.HasEnded) return false;
            if (reply.Session is not { } opened) continue;
            policy.Approve(new TrainingTask { Round = records.Count + 1, Protection = new() { Sum = opened.Sum } });
            if (options.Members is { } known) SumMember.Check(known, SumMember.MembersOf(opened.Sum));
            (session, step, masks) = (opened.Name, 0, opened.Sum is null ? null : fresh);
            masks?.Agree(opened, [.. records.Prepend(Encoding.UTF8.GetBytes(settings)).SelectMany(static one => SHA256.HashData(one))]);
            if (policy.RequiresSecureAggregation) policy.Sites.Keep(opened.Sum!);
            return true;
        }
    }

    private sealed class BrokenSessionException() : IOException("the sites' session has ended");
}
