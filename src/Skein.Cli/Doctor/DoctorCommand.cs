using System.CommandLine;
using System.Text.Encodings.Web;
using System.Text.Json;
using Skein.Cli.Help;
using Skein.Cli.LibTorch;
using Skein.Training.LibTorch;

namespace Skein.Cli.Doctor;

/// <summary>Runs <c>skein doctor</c>: checks this machine and shows how to fix each problem.</summary>
internal static class DoctorCommand
{
    private static readonly JsonSerializerOptions Format = new()
    {
        PropertyNamingPolicy = JsonNamingPolicy.SnakeCaseLower,
        Encoder = JavaScriptEncoder.UnsafeRelaxedJsonEscaping,
    };

    private static readonly Option<bool> Fix = NewOption.Flag("--fix", "Download LibTorch into the package cache first, if it is missing");

    public static Command Create() => NewCommand.Of(
        "doctor", "Check this machine's setup and explain how to fix any problems",
        [MeshChecks.Mesh, GpuChecks.Device, GpuChecks.Workers, GpuChecks.Job, Fix], RunAsync);

    private static async Task<int> RunAsync(ParseResult parsed, CancellationToken cancellationToken)
    {
        if (parsed.GetValue(GpuChecks.Job) is { } job)
        {
            await LibTorchFetch.EnsureLoadedAsync();
            return await new GpuWorker().RunAsync(job);
        }

        var gpus = GpuChecks.Of(parsed, cancellationToken);
        if (parsed.GetValue(Fix)) await LibTorchFetch.EnsureLoadedAsync();
        var json = parsed.GetValue(CommonOptions.Json);
        var output = json ? Console.Error : Console.Out;
        var findings = new List<Finding>();
        var mesh = parsed.GetValue(MeshChecks.Mesh) is { } text ? Usage.Of(() => MeshChecks.Read(text)) : null;
        var machine = ListChecks(startsGpuWorkers: parsed.GetValue(GpuChecks.Device) == "cuda");
        if (mesh is not null) machine = [.. machine, () => MeshChecks.Try(mesh)];
        foreach (var finding in machine.Select(check => check()).OfType<Finding>().Concat(gpus))
        {
            findings.Add(finding);
            Print(output, finding);
        }

        Finding[] patches = NativeLibTorch.Status.Problem is null ? [.. Patch.All.Select(static patch => patch.Check())] : [];
        bool isVerbose = parsed.GetValue(CommonOptions.Verbose);
        Finding[] shown = Array.FindAll(patches, patch => isVerbose || patch.Status != FindingStatus.Ok);
        if (shown.Length > 0) output.WriteLine("\nPatches of dependencies (docs/reference/security.md):");
        foreach (var patch in shown) Print(output, patch);
        output.WriteLine($"\n{Judge([.. findings, .. patches])}");

        var ok = findings.TrueForAll(finding => finding.Status != FindingStatus.Failed);
        if (json)
        {
            var report = new { ok, Checks = findings.Select(ToJson), Patches = patches.Select(ToJson) };
            Console.WriteLine(JsonSerializer.Serialize(report, Format));
        }

        return ok ? 0 : ExitCodes.Failed;
    }

    /// <summary>Returns the verdict, which names every check that has not passed.</summary>
    internal static string Judge(IEnumerable<Finding> findings)
    {
        ILookup<FindingStatus, string> names = findings.ToLookup(static finding => finding.Status, static finding => finding.Name);
        string failed = string.Join(", ", names[FindingStatus.Failed]);
        string absent = string.Join(", ", names[FindingStatus.Absent]);
        if (failed.Length > 0) return $"This machine is not ready. Follow the advice above for: {failed}.";
        return "This machine is ready to train." + (absent.Length > 0 ? $" Only some jobs need the absent parts: {absent}." : "");
    }

    private static void Print(TextWriter output, Finding finding)
    {
        string head = $"{Label(finding.Status),-18} {finding.Name,-16} ";
        string text = finding.Remedy is null ? finding.Detail : $"{finding.Detail}\n-> {finding.Remedy}";
        foreach (string paragraph in text.Split('\n'))
        {
            foreach (string line in TerminalText.Wrap(head, paragraph, ShowHelp.ScreenWidth)) output.WriteLine(line);
            head = new string(' ', head.Length);
        }

        if (finding.Command is { } command) output.WriteLine(head + command);
    }

    private static object ToJson(Finding finding) =>
        new { finding.Name, Status = finding.Status.ToString().ToLowerInvariant(), finding.Detail, finding.Remedy, finding.Command };

    private static Func<Finding?>[] ListChecks(bool startsGpuWorkers) =>
    [
        MachineChecks.Runtime,
        MachineChecks.Processor,
        MachineChecks.HugePages,
        LibraryChecks.LibTorch,
        ProjectChecks.LibTorch,
        // Workers probe their own GPUs. A context of this process would lock them out of a GPU in exclusive mode.
        () => LibraryChecks.Gpu(runsKernels: !startsGpuWorkers),
        ImageChecks.Images,
        TransportChecks.Tcp,
        TransportChecks.Ports,
        TransportChecks.SharedMemory,
        LibraryChecks.Mpi,
        TransportChecks.Redis,
        LibraryChecks.TorchSharp,
        LibraryChecks.LightGbm,
    ];

    private static string Label(FindingStatus status) => status switch
    {
        FindingStatus.Ok => "ok",
        FindingStatus.Absent => "absent (optional)",
        _ => "failed",
    };
}
