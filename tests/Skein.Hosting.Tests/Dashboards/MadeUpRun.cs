using System.Globalization;
using System.Text;

namespace Skein.Hosting.Tests.Dashboards;

/// <summary>The folder of a run that never was.</summary>
internal sealed class MadeUpRun : IDisposable
{
    /// <summary>What would do harm if a page took it for markup.</summary>
    public const string Markup = "<img src=x onerror=alert(1)>";

    private const string Usual =
        """
        "samples":48,"step_seconds":0.01,"data_seconds":0.001,"forward_seconds":0.003,"backward_seconds":0.004,"optimizer_seconds":0,
        """
        + """
        "checkpoint_seconds":0,"samples_per_second":4800,"bytes_sent":1000,"cpu_seconds":0.009,"rss_bytes":200000000}
        """;

    private readonly string root = System.IO.Directory.CreateTempSubdirectory("skein-dashboard-").FullName;

    public MadeUpRun(string name = "digits", int ranks = 2, int steps = 400)
    {
        Name = name;
        Directory = Path.Combine(root, name);
        System.IO.Directory.CreateDirectory(Directory);
        Write(
            "config.json",
            $$"""{"workload":"digits","strategy":"ddp","world_size":{{ranks}},"epochs":3,"train_samples":4800,"batch_size":48}""");
        for (int rank = 0; rank < ranks; rank++)
        {
            AddSteps(1, steps, rank);
            Write($"rank-{rank}.log", $"rank {rank} begins\n{Markup}\n");
        }

        Write(
            "membership.jsonl",
            Generation("""{"generation":0,"step":0,"world_size":2,"members":[0,1],"lost":0,"joined":0,"steps_lost":0""", "all have come", 0)
            + Generation(
                """{"generation":2,"step":200,"world_size":1,"members":[0],"lost":1,"joined":0,"steps_lost":3""", "rank 1 was lost", 2));
        Write("faults.jsonl", """{"time":"2026-01-01T10:00:01Z","seconds":1,"fault":"kill","rank":1}""" + "\n");
        System.IO.Directory.CreateDirectory(Path.Combine(Directory, "checkpoints", "step-00000300"));
        Write("checkpoints/step-00000300/index.json", "{}");
        System.IO.Directory.CreateDirectory(Path.Combine(Directory, "checkpoints", "step-00000400"));
        Write(
            "checkpoints.jsonl",
            """
            {"step":100,"time":"2026-01-01T10:00:01Z","bytes":5000,"place":"s3://models/digits"}
            {"step":200,"time":"2026-01-01T10:00:02Z","bytes":5000}
            {"step":300,"time":"2026-01-01T10:00:03Z","bytes":5000}
            {"step":4
            """);
    }

    public string Name { get; }

    public string Directory { get; }

    /// <summary>The folder that holds it.</summary>
    public string Root => root;

    /// <summary>Adds lines as a rank does.</summary>
    public void AddSteps(int first, int count, int rank = 0)
    {
        var lines = new StringBuilder();
        for (int step = first; step < first + count; step++)
        {
            double loss = 2.3 * Math.Exp(-step / 150.0) + 0.05 * Math.Sin(step), communication = rank == 0 ? 0.002 : 0.001;
            lines.Append(CultureInfo.InvariantCulture, $"{{\"step\":{step},\"epoch\":{step / 100},\"loss\":{loss},\"{Markup}\":1,")
                .Append(CultureInfo.InvariantCulture, $"\"elapsed_seconds\":{step * 0.01},\"communication_seconds\":{communication},")
                .Append(Usual).Append('\n');
        }

        File.AppendAllText(Path.Combine(Directory, rank == 0 ? "metrics.jsonl" : $"rank-{rank}.metrics.jsonl"), lines.ToString());
    }

    public void Write(string name, string content) => File.WriteAllText(Path.Combine(Directory, name), content);

    public void Dispose() => System.IO.Directory.Delete(root, recursive: true);

    private static string Generation(string numbers, string reason, int second) =>
        $"{numbers},\"reason\":\"{reason}\",\"time\":\"2026-01-01T10:00:0{second}Z\"}}\n";
}
