using Skein.Core;

namespace Skein.Jobs.Commands;

/// <summary>Finds the error that explains a job's failure, among the lines of all its processes. Not thread-safe.</summary>
internal sealed class ReportedFailure
{
    /// <summary>The first error with the greatest cause, or else the last warning; null if there is neither.</summary>
    public string? Message { get; private set; }

    public FailureCause? Cause { get; private set; }

    public void Add(string line)
    {
        OutputLine read = Messages.Read(NoticeTag.Parse(line)?.ToString() ?? line);
        // A rank's error precedes its launcher's, which has the same cause but names only the exit code.
        bool explainsMore = Cause is null ? read.Kind >= LineKind.Warning : read.Cause > Cause;
        if (!explainsMore) return;
        Message = read.Text;
        Cause = read.Cause;
    }
}
