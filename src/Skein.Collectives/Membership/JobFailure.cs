namespace Skein.Collectives.Membership;

/// <summary>A rank's state, as the failure detector knows it.</summary>
internal enum PeerState : byte
{
    /// <summary>The rank is connected, or has not connected yet.</summary>
    Alive = 0,

    /// <summary>The rank has shut down cleanly.</summary>
    Left = 1,

    /// <summary>The rank's connection closed without a clean shutdown.</summary>
    Lost = 2,
}

/// <summary>The kinds of failure, each of which maps to an exception type.</summary>
internal enum FailureKind : byte
{
    PeerLost = 1,
    Mismatch = 2,
    Timeout = 3,
    Aborted = 4,
}

/// <summary>The failure that ends a job. It is sent to all ranks, so that they throw the same exception.</summary>
/// <param name="Kind">The kind of exception that the ranks throw.</param>
/// <param name="Rank">The rank that was lost, or that reported the failure.</param>
/// <param name="Message">The exception's message.</param>
internal sealed record JobFailure(FailureKind Kind, int Rank, string Message)
{
    public SkeinException ToException() => Kind switch
    {
        FailureKind.PeerLost => new PeerLostException(Message),
        FailureKind.Mismatch => new CollectiveMismatchException(Message),
        FailureKind.Timeout => new CollectiveTimeoutException(Message),
        _ => new JobAbortedException($"rank {Rank} gave up: {Message}"),
    };
}

/// <summary>A rank's report that it has been waiting in a collective. Rank 0 compares the reports to detect mismatched calls.</summary>
/// <param name="Rank">The waiting rank.</param>
/// <param name="Group">The group's number, the same on all its ranks.</param>
/// <param name="Sequence">The call's number within the group.</param>
/// <param name="Signature">
/// The call's arguments that must be equal on all ranks: at most <see cref="MaximumSignatureLength"/> bytes.
/// </param>
/// <param name="Description">The call's description in error messages.</param>
internal readonly record struct WaitReport(int Rank, int Group, long Sequence, ReadOnlyMemory<byte> Signature, string Description)
{
    public const int MaximumSignatureLength = 1024;
}
