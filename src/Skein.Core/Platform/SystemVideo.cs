namespace Skein.Core.Platform;

/// <summary>The differences between operating systems in installing ffmpeg and in opening a camera with it.</summary>
internal static class SystemVideo
{
    public static string InstallCommand
    {
        get
        {
            if (OperatingSystem.IsWindows()) return "winget install ffmpeg";
            return OperatingSystem.IsMacOS() ? "brew install ffmpeg" : "sudo apt install ffmpeg";
        }
    }

    /// <summary>Returns ffmpeg's input arguments for an attached camera.</summary>
    public static string[] ListCameraArguments(string device)
    {
        if (OperatingSystem.IsWindows()) return ["-f", "dshow", "-i", $"video={device}"];

        // Most cameras refuse AVFoundation's default of 29.97 frames a second.
        if (OperatingSystem.IsMacOS()) return ["-f", "avfoundation", "-framerate", "30", "-i", $"{device}:none"];
        return ["-f", "v4l2", "-i", Path.GetFullPath(device)];
    }
}
