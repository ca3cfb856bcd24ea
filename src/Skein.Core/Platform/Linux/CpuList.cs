namespace Skein.Core.Platform.Linux;

/// <summary>Reads the kernel's lists of processors or NUMA nodes, such as <c>0-3,8</c>.</summary>
internal static class CpuList
{
    /// <summary>Returns the numbers in a list; null if the text is empty or is not such a list.</summary>
    public static int[]? Parse(string? list)
    {
        if (string.IsNullOrWhiteSpace(list)) return null;
        List<int> numbers = [];
        foreach (string range in list.Split(','))
        {
            string[] ends = range.Trim().Split('-');
            if (!TryParse(ends[0], out int first) || !TryParse(ends[^1], out int last) || last < first) return null;
            numbers.AddRange(Enumerable.Range(first, last - first + 1));
        }

        return [.. numbers];
    }

    /// <summary>Returns the list on the first line of a file that starts with <paramref name="key"/>, or null.</summary>
    public static int[]? Read(string path, string key = "") => Parse(KernelFile.Line(path, key));

    /// <summary>Returns the processors that this process may run on, or null.</summary>
    /// <param name="root">The folder that holds <c>proc</c>.</param>
    public static int[]? ReadAllowed(string root = "") => Read($"{root}/proc/self/status", "Cpus_allowed_list:");

    private static bool TryParse(string text, out int number) =>
        int.TryParse(text, NumberStyles.None, CultureInfo.InvariantCulture, out number);
}
