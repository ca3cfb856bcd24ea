using Skein.Data;

namespace Skein.EndToEnd;

/// <summary>A user's program that maps tables, with its input.</summary>
internal static class MapProgram
{
    private const int Rows = 5000;

    // Maps each argument to the next, and adds 1 each time. The first rank to reach KILL_AT, a map and a value, is killed.
    // The first to reach HANG_AT hangs. With SLOW_IN, every row of that map takes a while.
    private const string Source =
        """
        using System;
        using System.Diagnostics;
        using System.IO;
        using System.Threading;
        using Skein.Jobs;

        string killAt = Environment.GetEnvironmentVariable("KILL_AT");
        string hangAt = Environment.GetEnvironmentVariable("HANG_AT");
        string slowIn = Environment.GetEnvironmentVariable("SLOW_IN");
        try
        {
            for (int at = 1; at < args.Length; at++)
            {
                await new JobRunner { UseConsole = true }.MapAsync<Row, Row>(args[at - 1], args[at], row =>
                {
                    if (killAt == $"{at}:{row.Id}" && !Directory.Exists("killed"))
                    {
                        Directory.CreateDirectory("killed");
                        Process.GetCurrentProcess().Kill();
                    }

                    if (hangAt == $"{at}:{row.Id}" && !Directory.Exists($"{args[0]}.hanging"))
                    {
                        Directory.CreateDirectory($"{args[0]}.hanging");
                        Console.WriteLine("waiting");
                        Thread.Sleep(Timeout.Infinite);
                    }

                    if (slowIn == $"{at}")
                    {
                        Console.WriteLine("waiting");
                        Thread.Sleep(200);
                    }

                    return [new(row.Id + 1)];
                });
            }

            return 0;
        }
        catch (UsageException error)
        {
            Console.WriteLine(error.Message);
            return 2;
        }

        record Row(int Id);
        """;

    private static readonly UserProgram Map = new("Map", Source);

    public static void Install(string folder)
    {
        Map.Install(folder);
        File.WriteAllLines($"{folder}/rows.csv", ["id,note", .. Enumerable.Range(0, Rows).Select(static id => $"{id},x{id:D80}")]);
    }

    /// <summary>Returns the arguments of <c>dotnet</c>.</summary>
    public static string[] ListArguments(string folder, params string[] outputs) =>
        [.. Map.ListArguments(folder), $"{folder}/rows.csv", .. outputs];

    public static void AssertMappedTwice(string folder)
    {
        IEnumerable<TableBatch> result = Table.Open($"{folder}/result").Read(new ColumnSpec("Id", ColumnKind.Number));
        IEnumerable<double> expected = Enumerable.Range(2, Rows).Select(static id => (double)id);
        Assert.Equal(expected, result.SelectMany(static batch => batch[0].Numbers.ToArray()));
    }
}
