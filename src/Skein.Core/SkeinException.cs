using Skein.Core.Notices;

namespace Skein.Collectives;

/// <summary>
/// The base class of the run-time errors of a distributed job. After one of these, the process group has failed: every later call on it
/// throws the same error, and the job must be restarted (see docs/reference/errors.md).
/// </summary>
public abstract class SkeinException : Exception, IRewordable
{
    private string? reworded;

    /// <summary>Creates the exception; for libraries that define their own distributed errors.</summary>
    protected SkeinException(string message, Exception? inner = null) : base(message, inner) { }

    /// <inheritdoc/>
    public override string Message => reworded ?? base.Message;

    // A copy would lack the state of the derived type.
    Exception IRewordable.WithMessage(string message)
    {
        reworded = message;
        return this;
    }
}
