using Skein.Collectives;

namespace Skein.Federated;

/// <summary>A device or coordinator cannot start or continue; the message gives the cause and the remedy.</summary>
public sealed class FederatedException : SkeinException
{
    /// <summary>Creates the exception with a message and an optional cause.</summary>
    public FederatedException(string message, Exception? inner = null) : base(message, inner) { }
}
