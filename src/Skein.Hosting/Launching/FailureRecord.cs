using System.Text;
using Skein.Core;

namespace Skein.Hosting.Launching;

/// <summary>Tells a job's other launchers why it ends: the exit code, whether SIGTERM arrived, any cause, and a message.</summary>
internal static class FailureRecord
{
    public static byte[] Format(LaunchOutcome outcome, int node, bool isTermination)
    {
        string cause = outcome.Cause is null ? "" : $"{outcome.Cause} ";
        string? reason = isTermination ? "interrupted by SIGTERM" : outcome.Failure;
        return Encoding.UTF8.GetBytes(FormattableString.Invariant($"{outcome.ExitCode} {isTermination} {cause}node {node}: {reason}"));
    }

    public static LaunchOutcome Parse(byte[] record)
    {
        string[] fields = Encoding.UTF8.GetString(record).Split(' ', 3);
        string[] rest = fields[2].Split(' ', 2);
        bool hasCause = Enum.TryParse(rest[0], out FailureCause cause);
        string message = hasCause ? rest[1] : fields[2];
        return new(int.Parse(fields[0], CultureInfo.InvariantCulture), null, message)
        {
            Cause = hasCause ? cause : null,
            IsPeerTerminated = bool.Parse(fields[1]),
        };
    }
}
