using Skein.Collectives;

namespace Skein.Federated;

/// <summary>A device or coordinator cannot start or continue; the message gives the cause and the remedy.</summary>
public sealed class FederatedException : SkeinException
{
    /// <summary>Creates the exception with a message and an optional cause.</summary>
    public FederatedException(string message, Exception? inner = null) : base(message, inner) { }

    /// <summary>
    /// True if the coordinator has begun another training, whose schema or preprocessing the device's samples may not suit. Prepare the
    /// model and the samples again, and join with a new client, as <c>FederatedClient.FollowRunsAsync</c> does.
    /// </summary>
    public bool IsNewRun { get; internal init; }

    /// <summary>What the coordinator may learn if the device's privacy policy has refused; null for any other error.</summary>
    internal PolicyRefusal? Refusal { get; init; }

    /// <summary>Whether that refusal came before the device had joined the run.</summary>
    internal bool PrecedesWork { get; init; }
}
