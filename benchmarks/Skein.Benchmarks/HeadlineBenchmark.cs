using System.CommandLine;

namespace Skein.Benchmarks;

/// <summary>Reruns the comparisons with Open MPI and PyTorch, and prints their tables as <c>benchmarks/README.md</c> does.</summary>
internal static class HeadlineBenchmark
{
    public static Command Command()
    {
        var command = new Command("headline", "All-reduce against Open MPI, and training against PyTorch");
        Comparison.AddOptions(command);
        command.SetAction(RunAsync);
        return command;
    }

    private static async Task<int> RunAsync(ParseResult parsed, CancellationToken cancellationToken)
    {
        var comparison = Comparison.Of(parsed);
        // Checked first, because the comparisons take a quarter of an hour.
        if (!await WorksAsync("mpicc", ["--version"], "install Open MPI (Debian: openmpi-bin and libopenmpi-dev)")
            || !await WorksAsync(comparison.Python, ["-c", "import torchvision"], "pass --python, with PyTorch 2.10 and torchvision"))
        {
            return 2;
        }

        await AllReduceBenchmark.PrintAgainstOpenMpiAsync(comparison, cancellationToken);
        Console.WriteLine();
        await TrainingBenchmark.PrintAsync(comparison, null, cancellationToken);
        return 0;

        async Task<bool> WorksAsync(string program, string[] arguments, string remedy)
        {
            try
            {
                await ChildProcess.OutputAsync(program, arguments, cancellationToken);
                return true;
            }
            catch (Exception error) when (error is InvalidOperationException or System.ComponentModel.Win32Exception)
            {
                Console.Error.WriteLine($"'{program} {string.Join(' ', arguments)}' failed: {remedy}");
                return false;
            }
        }
    }
}
