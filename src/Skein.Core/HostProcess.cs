using Skein.Core.Notices;

namespace Skein.Core;

/// <summary>
/// What Skein may do to a process that is not its own. The settings flow with the execution context, so they apply to the tasks and threads
/// of one job, and end with the async method that set them.
/// </summary>
internal static class HostProcess
{
    private static readonly AsyncLocal<(Action<string>? Log, bool LeavesSignals, bool IsInJob)> Current = new();

    /// <summary>
    /// Held while LibTorch's random generator is seeded to create a model, or restored. All jobs and threads of the process share it.
    /// </summary>
    public static Lock GeneratorLock { get; } = new();

    /// <summary>
    /// Whether this process is the command or one of its workers, which exits once its work has stopped. Skein ends no other process.
    /// </summary>
    public static bool IsSkeins { get; set; }

    /// <summary>Whether the calling code is part of one of Skein's own jobs, rather than of a program's own training.</summary>
    public static bool RunsJob => IsSkeins || Current.Value.IsInJob;

    /// <summary>Whether the program has asked Skein to change settings of the whole process; null if it has made no choice.</summary>
    public static bool? TuningChoice => AppContext.TryGetSwitch("Skein.TunesProcess", out bool chosen) ? chosen : null;

    /// <summary>Whether Skein may force a garbage collection, which would pause all other work of a host.</summary>
    public static bool MayCollect { get => field || IsSkeins || TuningChoice == true; set; }

    public static bool UsesConsole => Current.Value.Log is null;

    /// <summary>Whether Skein may register signal handlers.</summary>
    public static bool HandlesSignals => !Current.Value.LeavesSignals;

    /// <summary>Writes a line to standard error, or to the host's log.</summary>
    public static Action<string> WriteLine => Current.Value.Log ?? WriteToConsole;

    /// <summary>Whether a host reads the lines, in this process or in one that has started it.</summary>
    public static bool TagsNotices => !UsesConsole || NoticeTag.IsRequested;

    /// <summary>Writes a notice like <see cref="WriteLine"/>, with a <see cref="NoticeTag"/> if <see cref="TagsNotices"/>.</summary>
    public static Action<Notice> WriteNotice
    {
        get
        {
            Action<string> writeLine = WriteLine;
            bool isTagged = TagsNotices;
            Func<string, string> reword = LibraryBoundary.ForCaller;
            return notice => writeLine(isTagged && !notice.IsSummaryLine ? NoticeTag.Format(notice) : reword(notice.ToString()));
        }
    }

    /// <summary>Applies the host's settings. A null <paramref name="log"/> selects the console.</summary>
    public static void Enter(Action<string>? log, bool handlesSignals) => Current.Value = (log, !handlesSignals, true);

    private static void WriteToConsole(string line)
    {
        try
        {
            Console.Error.WriteLine(line);
        }
        catch (IOException)
        {
            // Standard error is a file on a full disk, and there is no other place to say so.
        }
    }
}
