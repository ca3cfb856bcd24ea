using System.Globalization;

namespace Skein.Checkout;

/// <summary>The CPU times of all processes at one moment, from Linux's <c>/proc</c>.</summary>
internal sealed class ProcessTimes
{
    // The unit of /proc on every architecture that .NET supports.
    private const double TicksPerSecond = 100;

    // Positions in /proc/PID/stat after the program's name: the parent, and the four times from utime to cstime.
    private const int ParentField = 1, FirstTimeField = 11, LastTimeField = 14;

    private readonly Dictionary<int, double> seconds = [];
    private readonly ILookup<int, int> children;

    public ProcessTimes()
    {
        List<(int Parent, int Child)> relations = [];
        foreach (string folder in Directory.EnumerateDirectories("/proc"))
        {
            if (!int.TryParse(Path.GetFileName(folder), CultureInfo.InvariantCulture, out int process)) continue;
            if (ReadStatus(folder) is not { } fields) continue;
            seconds[process] = fields[FirstTimeField..(LastTimeField + 1)].Sum(Parse) / TicksPerSecond;
            relations.Add(((int)Parse(fields[ParentField]), process));
        }

        children = relations.ToLookup(static relation => relation.Parent, static relation => relation.Child);

        static long Parse(string field) => long.Parse(field, CultureInfo.InvariantCulture);
    }

    /// <summary>Returns the seconds of a process and its descendants, including those that have exited; 0 if it is gone itself.</summary>
    public double SumTree(int process) => seconds.GetValueOrDefault(process) + children[process].Sum(SumTree);

    private static string[]? ReadStatus(string folder)
    {
        try
        {
            // The name is in parentheses, and may contain spaces and parentheses itself.
            string status = File.ReadAllText(Path.Combine(folder, "stat"));
            return status[(status.LastIndexOf(')') + 2)..].Split(' ');
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            return null;
        }
    }
}
