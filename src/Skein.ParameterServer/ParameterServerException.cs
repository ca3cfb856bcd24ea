using Skein.Collectives;

namespace Skein.ParameterServer;

/// <summary>
/// Thrown when a parameter-server job fails, or a worker or server makes an invalid request. A job failure is permanent, and all its
/// processes receive the same message.
/// </summary>
public sealed class ParameterServerException : SkeinException
{
    /// <summary>Creates the exception with a message that names the worker or server and the remedy.</summary>
    public ParameterServerException(string message, Exception? inner = null) : base(message, inner) { }
}
