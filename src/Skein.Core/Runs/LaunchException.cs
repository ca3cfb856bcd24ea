namespace Skein.Core.Runs;

/// <summary>The job could not be started: a missing program, a port in use, nodes that disagree.</summary>
internal sealed class LaunchException : Exception
{
    /// <summary>Creates the exception with a message that gives the problem, the offending value and the remedy.</summary>
    public LaunchException(string message, Exception? inner = null) : base(message, inner) { }
}
