using Skein.Core;

namespace Skein.Jobs;

/// <summary>An option or input is invalid, so the job was refused. <c>skein</c> prints the message and exits with 2.</summary>
/// <param name="message">Names the value and the remedy.</param>
public sealed class UsageException(string message) : Exception(message), IRewordable
{
    /// <summary>The cause of the error that this refusal restates, such as a file that a node lacks.</summary>
    internal FailureCause Cause { get; init; } = FailureCause.Job;

    Exception IRewordable.WithMessage(string message) => new UsageException(message) { Cause = Cause };
}
