using System.Globalization;
using System.Reflection;
using Skein.Collectives.Primitives;
using Skein.Core;
using Skein.Core.Platform;
using Skein.Training.LibTorch;

namespace Skein.Jobs.Records;

/// <summary>
/// Starts a job's workers as processes of the running program, so that no tool has to be installed and the versions always match. A startup
/// hook does the work and exits, so the program's <c>Main</c> never runs in a worker.
/// </summary>
internal static class ProgramWorker
{
    private const string Argument = "--skein-worker", HooksVariable = "DOTNET_STARTUP_HOOKS", DepsSuffix = ".deps.json";

    /// <summary>Returns a runner that starts this program, unless it has a command or the program cannot be started again.</summary>
    public static JobRunner Apply(JobRunner runner) => runner is { HasCommand: false, WorkerCommand: null } && FindCommand() is { } command
        ? runner with
        {
            WorkerCommand = [.. command, Argument],
            // A web application's collector would give each worker a heap for every core.
            WorkerEnvironment = new Dictionary<string, string>
            {
                [HooksVariable] = typeof(ProgramWorker).Assembly.GetName().Name!,
                ["DOTNET_gcServer"] = "0",
            },
        }
        : runner;

    /// <summary>Does a worker's part and exits, if this process is one. A job's parameter servers have the same environment.</summary>
    public static void RunIfAsked()
    {
        if (Environment.GetCommandLineArgs() is not [.., Argument]) return;
        HostProcess.IsSkeins = true;
        Environment.SetEnvironmentVariable(HooksVariable, null);
        CultureInfo.DefaultThreadCurrentCulture = CultureInfo.InvariantCulture;
        SystemProcesses.Current.UseUtf8Console();
        // SIGQUIT asks a rank for a dump, and must not end one that has not joined yet.
        using IDisposable quit = SystemProcesses.Current.Handle(ProcessSignal.Quit, static () => { });
        Environment.Exit(MainThread.Lend(Work));
    }

    private static int Work()
    {
        int code = WorkAsync().Block();
        SystemProcesses.Current.SkipNativeDestructors();
        return code;
    }

    private static async Task<int> WorkAsync()
    {
        // The program that has started this worker rewords its messages.
        LibraryBoundary.EnterCommand();
        try
        {
            JobSpec spec = JobFile.Parse(Environment.GetEnvironmentVariable(JobSpec.Variable) ?? "", JobSpec.Variable);
            return (await new JobRunner { UseConsole = true, HandleSignals = true }.RunAsync(spec)).ExitCode;
        }
        catch (OperationCanceledException)
        {
            return ExitCodes.Interrupted;
        }
        catch (Exception error)
        {
            Messages.Report(Messages.Describe(error), FailureCauses.Classify(error));
            return error is UsageException ? ExitCodes.BadUsage : ExitCodes.Failed;
        }
    }

    private static string[]? FindCommand()
    {
        // Without the hook, every worker would run the program's Main.
        if (AppContext.TryGetSwitch("System.StartupHookProvider.IsSupported", out bool hasHooks) && !hasHooks) return null;
        if (Environment.ProcessPath is not { } program || Assembly.GetEntryAssembly() is not { } entry) return null;
        if (ThisCommand.HostArguments == 0)
        {
            // Any other executable, such as IIS, only hosts the runtime.
            string? name = entry.GetName().Name;
            return Path.GetFileName(program) == name || Path.GetFileName(program) == $"{name}.exe" ? [program] : null;
        }

        if (ScriptPackages.IsScript) return [program, .. ScriptWorker.CreateArguments(entry)];

        // A test host runs with the dependencies of the assembly that it tests.
        string deps = $"{AppContext.GetData("APP_CONTEXT_DEPS_FILES")}".Split(';')[0];
        string settings = deps.EndsWith(DepsSuffix, StringComparison.Ordinal) ? $"{deps[..^DepsSuffix.Length]}.runtimeconfig.json" : "";
        return File.Exists(deps) && File.Exists(settings)
            ? [program, "exec", "--depsfile", deps, "--runtimeconfig", settings, entry.Location]
            : [program, entry.Location];
    }
}
