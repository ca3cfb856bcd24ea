namespace Skein.Jobs;

/// <summary>
/// A valid job has failed, in this process or in a worker: for example, its loss diverged, a worker died or the disk is full.
/// </summary>
/// <param name="message">The cause, and the log of the worker if one has failed.</param>
/// <param name="innerException">The error, if it happened in this process.</param>
public sealed class JobFailedException(string message, Exception? innerException = null) : Exception(message, innerException), IRewordable
{
    Exception IRewordable.WithMessage(string message) => new JobFailedException(message, InnerException);
}
