using Skein.Collectives;
using Skein.Core;

namespace Skein.ParameterServer;

/// <summary>
/// Thrown when a parameter-server job fails, or a worker or server makes an invalid request. A job failure is permanent, and all its
/// processes receive the same message.
/// </summary>
public sealed class ParameterServerException : SkeinException
{
    internal const string NonFinitePush = "pushed gradients with NaN or infinity";

    /// <summary>Creates the exception with a message that names the worker or server and the remedy.</summary>
    public ParameterServerException(string message, Exception? inner = null) : base(message, inner) { }

    /// <summary>Whether training has diverged. A job's failure reaches its members only as a message.</summary>
    internal bool IsDivergence =>
        Message.Contains(NonFinitePush, StringComparison.Ordinal) || Message.Contains(DivergenceException.Prefix, StringComparison.Ordinal);
}
