using Skein.Collectives.Connections;
using Skein.Core.Wire;

namespace Skein.Collectives.Membership;

/// <summary>A message between a rank and the hub of the <see cref="FailureDetector"/>.</summary>
internal abstract record FailureDetectorMessage(FailureDetectorMessage.Tag Kind)
{
    /// <summary>The longest text, in bytes of UTF-8; longer texts are truncated.</summary>
    public const int MaximumTextLength = 8 * 1024;

    /// <summary>The longest message, in bytes: one text, one signature and the fixed part.</summary>
    public const int MaximumLength = MaximumTextLength + WaitReport.MaximumSignatureLength + 64;

    internal enum Tag : byte
    {
        Welcome = 1,
        Rejected = 2,
        Failed = 3,
        Waiting = 4,
        Goodbye = 5,
        StateChanged = 6,
        Ping = 7,
        Pong = 8,
        Leaving = 9,
    }

    /// <summary>Hub to rank: the rank is admitted.</summary>
    internal sealed record Welcome() : FailureDetectorMessage(Tag.Welcome);

    /// <summary>Hub to rank: the rank cannot join this job.</summary>
    internal sealed record Rejected(string Reason) : FailureDetectorMessage(Tag.Rejected);

    /// <summary>Rank to hub, and hub to all ranks: the job has failed.</summary>
    internal sealed record Failed(JobFailure Failure) : FailureDetectorMessage(Tag.Failed);

    /// <summary>Rank to hub: the rank has been waiting in a collective.</summary>
    internal sealed record Waiting(WaitReport Report) : FailureDetectorMessage(Tag.Waiting);

    /// <summary>Rank to hub: the rank is shutting down cleanly. The hub acknowledges with the rank's <see cref="StateChanged"/>.</summary>
    internal sealed record Goodbye() : FailureDetectorMessage(Tag.Goodbye);

    /// <summary>Rank to hub, and hub to all ranks: the error for which the rank may leave; empty if it continues after all.</summary>
    internal sealed record Leaving(int Rank, string Reason, bool HasDiverged = false) : FailureDetectorMessage(Tag.Leaving);

    /// <summary>Hub to all ranks: a rank has left or is lost.</summary>
    internal sealed record StateChanged(int Rank, PeerState State) : FailureDetectorMessage(Tag.StateChanged);

    /// <summary>In either direction: a liveness probe, which a frozen process does not answer.</summary>
    internal sealed record Ping() : FailureDetectorMessage(Tag.Ping);

    /// <summary>The answer to a <see cref="Ping"/>.</summary>
    internal sealed record Pong() : FailureDetectorMessage(Tag.Pong);

    public byte[] Encode()
    {
        var writer = new FrameWriter();
        writer.WriteByte((byte)Kind);
        switch (this)
        {
            case Rejected rejected:
                writer.WriteText(Truncate(rejected.Reason));
                break;
            case Failed { Failure: var failure }:
                writer.WriteByte((byte)failure.Kind);
                writer.WriteInt32(failure.Rank);
                writer.WriteText(Truncate(failure.Message));
                break;
            case Waiting { Report: var report }:
                writer.WriteInt32(report.Rank);
                writer.WriteInt32(report.Group);
                writer.WriteInt64(report.Sequence);
                writer.WriteBytes(report.Signature.Span);
                writer.WriteText(Truncate(report.Description));
                break;
            case Leaving leaving:
                writer.WriteInt32(leaving.Rank);
                writer.WriteText(Truncate(leaving.Reason));
                writer.WriteByte(leaving.HasDiverged ? (byte)1 : (byte)0);
                break;
            case StateChanged change:
                writer.WriteInt32(change.Rank);
                writer.WriteByte((byte)change.State);
                break;
        }

        return writer.ToFrame();
    }

    /// <exception cref="InvalidDataException">The message is malformed, or names a rank outside the world size.</exception>
    public static FailureDetectorMessage Decode(ReadOnlySpan<byte> content, int worldSize)
    {
        var reader = new FrameReader(content);
        byte tag = reader.ReadByte();
        FailureDetectorMessage message = (Tag)tag switch
        {
            Tag.Welcome => new Welcome(),
            Tag.Rejected => new Rejected(reader.ReadText(MaximumTextLength)),
            Tag.Failed => new Failed(new JobFailure(
                reader.ReadEnum<FailureKind>(), ReadRank(ref reader, worldSize), reader.ReadText(MaximumTextLength))),
            Tag.Waiting => new Waiting(new WaitReport(
                ReadRank(ref reader, worldSize), reader.ReadInt32(), reader.ReadInt64(),
                reader.ReadBytes(WaitReport.MaximumSignatureLength).ToArray(), reader.ReadText(MaximumTextLength))),
            Tag.Goodbye => new Goodbye(),
            Tag.Leaving => new Leaving(
                ReadRank(ref reader, worldSize), LeavingReason.Clean(reader.ReadText(MaximumTextLength)), reader.ReadByte() != 0),
            Tag.Ping => new Ping(),
            Tag.Pong => new Pong(),
            Tag.StateChanged => new StateChanged(ReadRank(ref reader, worldSize), reader.ReadEnum<PeerState>()),
            _ => throw new InvalidDataException($"unknown failure detector message {tag}"),
        };
        reader.End();
        return message;
    }

    private static int ReadRank(ref FrameReader reader, int worldSize)
    {
        int rank = reader.ReadInt32();
        if (rank < 0 || rank >= worldSize) throw new InvalidDataException($"rank {rank} is outside a world size of {worldSize}");
        return rank;
    }

    // A char takes at most 3 bytes in UTF-8.
    private static string Truncate(string text) =>
        text.Length <= MaximumTextLength / 3 ? text : text[..((MaximumTextLength / 3) - 1)] + "…";
}
