namespace Skein.Core.Notices;

/// <summary>The distinct notices of one job in this process. Like <see cref="HostProcess"/>, it flows to the job's threads.</summary>
internal sealed class NoticeLog
{
    // A coordinator may log events for months.
    private const int MaxEvents = 1000;

    private static readonly AsyncLocal<NoticeLog?> Flowing = new();

    private readonly List<Notice> notices = [];
    private int events;

    public static NoticeLog? Current => Flowing.Value;

    /// <summary>The current job's notices so far, in order.</summary>
    public static Notice[] All
    {
        get
        {
            if (Current is not { } log) return [];
            lock (log.notices) return [.. log.notices.Where(static notice => !notice.IsSummaryLine)];
        }
    }

    /// <summary>Called with each new notice, by one thread at a time.</summary>
    public Action<Notice>? Added { get; set; }

    /// <summary>Starts a job's log, which lasts until the calling async method returns.</summary>
    public static void Begin() => Flowing.Value = new();

    /// <summary>Prints a notice and records it for the job's result, unless the job already has it.</summary>
    public static void Raise(Notice notice)
    {
        if (Current?.Add(notice) != false) HostProcess.WriteNotice(notice);
    }

    public static void Raise(NoticeCode code, string text) => Raise(new(code, text));

    /// <summary>Records notices that another process, a report or a summary prints.</summary>
    public static void Record(params IEnumerable<Notice> shown)
    {
        foreach (Notice notice in shown) Current?.Add(notice);
    }

    /// <summary>Records a notice, and returns whether it is new.</summary>
    public bool Add(Notice notice)
    {
        lock (notices)
        {
            if (notices.Contains(notice)) return false;
            if (notice.Kind == NoticeCode.RuntimeEvent && ++events > MaxEvents) return true;
            notices.Add(notice);
            if (!notice.IsSummaryLine) Added?.Invoke(notice);
            return true;
        }
    }
}
