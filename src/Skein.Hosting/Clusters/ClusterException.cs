namespace Skein.Hosting.Clusters;

/// <summary>A cluster refused a request or could not be reached.</summary>
/// <param name="message">One line with the cause and the remedy.</param>
/// <param name="inner">The underlying error, if any.</param>
internal sealed class ClusterException(string message, Exception? inner = null) : Exception(message, inner), IRewordable
{
    /// <summary>Whether the request itself is wrong, as with an unknown partition or job name. <c>skein</c> then exits with 2.</summary>
    public bool IsBadRequest { get; init; }

    /// <summary>Whether the cluster is busy or unreachable, so that the same request may succeed later.</summary>
    public bool IsTemporary { get; init; }

    internal static ClusterException BadRequest(string message, Exception? inner = null) => new(message, inner) { IsBadRequest = true };

    internal static ClusterException Temporary(string message, Exception? inner = null) => new(message, inner) { IsTemporary = true };

    Exception IRewordable.WithMessage(string message) =>
        new ClusterException(message, InnerException) { IsBadRequest = IsBadRequest, IsTemporary = IsTemporary };
}
