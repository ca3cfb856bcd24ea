using System.Diagnostics;

namespace Skein.Cli.Tests;

/// <summary>Lets a real shell read a suggestion, as if the user had pasted it.</summary>
internal static class PastedText
{
    public static async Task<string[]> SplitAsync(string text)
    {
        using var timeout = new CancellationTokenSource(TimeSpan.FromMinutes(1));
        var start = new ProcessStartInfo("sh", ["-c", $@"printf '%s\n' {text}"]) { RedirectStandardOutput = true };
        using Process shell = Process.Start(start)!;
        string output = await shell.StandardOutput.ReadToEndAsync(timeout.Token);
        await shell.WaitForExitAsync(timeout.Token);
        Assert.Equal(0, shell.ExitCode);
        return output.Split('\n')[..^1];
    }
}
