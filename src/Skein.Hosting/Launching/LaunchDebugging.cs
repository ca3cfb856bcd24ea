using Skein.Collectives.Configuration;
using Skein.Collectives.Primitives;

namespace Skein.Hosting.Launching;

/// <summary>Applies <c>SKEIN_DEBUG_RANK</c> to a launch.</summary>
internal static class LaunchDebugging
{
    /// <summary>Turns hang detection off in a job that is being debugged. Only a job that uses the console can be debugged.</summary>
    /// <exception cref="LaunchException">The variable names no rank of the job.</exception>
    public static LaunchOptions Apply(LaunchOptions options)
    {
        if (ReadSession(options) is not { } session) return options;
        if (!options.UsesConsole)
        {
            // Nobody would see the process ID of a rank that waits.
            return options with { Environment = new Dictionary<string, string>(options.Environment) { [DebugMode.Variable] = "" } };
        }

        int ranks = options.Nodes * options.ProcessesPerNode;
        if (session.WaitingRank >= ranks)
        {
            throw new LaunchException(
                $"{DebugMode.Variable} is {session.WaitingRank}, but the job's ranks are 0 to {ranks - 1}: choose one, or unset it");
        }

        return options with { Hangs = null };
    }

    private static DebugSession? ReadSession(LaunchOptions options)
    {
        try
        {
            return DebugSession.Read(name => options.Environment.GetValueOrDefault(name) ?? Environment.GetEnvironmentVariable(name));
        }
        catch (RendezvousException error)
        {
            throw new LaunchException(error.Message, error);
        }
    }
}
