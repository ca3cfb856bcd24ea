using System.Reflection;
using System.Runtime.CompilerServices;

namespace Skein.Cli.Tests;

/// <summary>A command that is wrongly accepted starts this program as its workers, each of which would run every test again.</summary>
internal static class WorkerGuard
{
    [ModuleInitializer]
    public static void ExitIfLaunched()
    {
        // Real workers load this assembly too, for its tasks.
        bool isProgram = Assembly.GetEntryAssembly() == typeof(WorkerGuard).Assembly;
        if (!isProgram || Environment.GetEnvironmentVariable(JobSpec.Variable) is null) return;
        Console.Error.WriteLine("a test has started the test program as a worker: refuse that job earlier, or run its workers as threads");
        Environment.Exit(1);
    }
}
