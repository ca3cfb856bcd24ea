namespace Skein.Collectives;

/// <summary>A rank died, left, or could no longer be reached, while others needed it.</summary>
public sealed class PeerLostException : SkeinException
{
    /// <summary>Creates the exception with a message that names the lost rank, the waiting rank and the operation.</summary>
    public PeerLostException(string message, Exception? inner = null) : base(message, inner) { }
}

/// <summary>The ranks called different collectives, or the same one with different arguments.</summary>
/// <remarks>
/// The ranks notice a mismatch when they first exchange data, or after 1 second.
/// </remarks>
public sealed class CollectiveMismatchException : SkeinException
{
    /// <summary>Creates the exception with a message that names both calls and their ranks.</summary>
    public CollectiveMismatchException(string message, Exception? inner = null) : base(message, inner) { }
}

/// <summary>An operation did not complete within the job's timeout.</summary>
public sealed class CollectiveTimeoutException : SkeinException
{
    /// <summary>Creates the exception with a message that names the ranks, the operation and the time waited.</summary>
    public CollectiveTimeoutException(string message, Exception? inner = null) : base(message, inner) { }
}

/// <summary>A connection could not prove that it knows the job's secret, or no secret was given.</summary>
public sealed class JobAuthenticationException : SkeinException
{
    /// <summary>Creates the exception with a message that names the side that refused and the setting to fix.</summary>
    public JobAuthenticationException(string message, Exception? inner = null) : base(message, inner) { }
}

/// <summary>The ranks could not find each other: a bad address, a port in use, a missing or contradictory environment.</summary>
public sealed class RendezvousException : SkeinException
{
    /// <summary>Creates the exception with a message that gives the invalid value and the remedy.</summary>
    public RendezvousException(string message, Exception? inner = null) : base(message, inner) { }
}

/// <summary>Another rank reported an error that ended the job; the message is that rank's.</summary>
public sealed class JobAbortedException : SkeinException
{
    /// <summary>Creates the exception with a message that names the failed rank and its error.</summary>
    public JobAbortedException(string message, Exception? inner = null) : base(message, inner) { }
}
