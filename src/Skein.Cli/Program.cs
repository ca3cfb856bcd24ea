using Skein.Cli;
using Skein.Collectives.Primitives;
using Skein.Collectives.Rendezvous;
using Skein.Core;
using Skein.Core.Platform;
using Skein.Core.Runs;

// Under mpirun, rank 0's stdout is a terminal even if mpirun's own output is redirected. .NET writes keypad escape codes to a terminal,
// which would corrupt the JSON output. A "dumb" terminal gets no such codes.
if (LauncherEnvironment.HasRank()) Environment.SetEnvironmentVariable("TERM", "dumb");

// SIGQUIT asks a rank for a dump, and ends no command: neither before a rank has joined, nor where there is nothing to dump.
using IDisposable quit = SystemProcesses.Current.Handle(ProcessSignal.Quit, static () => { });

SystemProcesses.Current.UseUtf8Console();
Console.SetError(new ErrorWriter(Console.Error));

// The console's first write opens descriptors, so it could not report a lack of them later.
_ = Console.Out;
if (FileDescriptors.AreTooFewToStart)
{
    Console.Error.WriteLine($"skein: {FileDescriptors.Shortage}");
    return ExitCodes.Failed;
}

HostProcess.IsSkeins = true;
RunWriter.DefaultParent = "runs";

// Under glibc, only the main thread's heap reuses the memory of large tensors. So "skein train" runs the command on another thread, and
// keeps the main thread free for the training loop.
return args.Contains("train") ? MainThread.Lend(Run) : Run();

int Run()
{
    int code = CommandLine.RunAsync(SkeinCommand.Create(), args).Block();
    // LibTorch would deregister each of its thousands of operators, which takes a tenth of a second.
    SystemProcesses.Current.SkipNativeDestructors();
    return code;
}
