using Skein.Core.Memory;
using Skein.Core.Platform;

namespace Skein.Training.LibTorch;

/// <summary>Runs a piece of training on the lent main thread or on a new one, so that it never moves between threads.</summary>
internal static class TrainingThread
{
    // LibTorch's backward pass recurses in places; the main thread's usual size is what it is tested with.
    private const int StackBytes = 8 << 20;

    public static async Task<T> Run<T>(string name, Func<T> body)
    {
        var completion = new TaskCompletionSource<T>(TaskCreationOptions.RunContinuationsAsynchronously);
        T? result = default;
        Exception? failure = null;
        IntraOpThreads.ReleaseTeam();
        if (!MainThread.TryStart(WorkOnMain, Finish)) new Thread(WorkAndFinish, StackBytes) { Name = name, IsBackground = true }.Start();
        // An OperationCanceledException makes this method's task a cancelled one, and stays what it is for who awaits it.
        return await completion.Task.ConfigureAwait(false);

        void WorkAndFinish()
        {
            Work();
            Finish();
        }

        void WorkOnMain()
        {
            Thread.CurrentThread.Name = name;
            Work();
            IntraOpThreads.ReleaseTeam();
        }

        void Work()
        {
            try
            {
                result = body();
                // Each thread has its own heap, whose free memory would be of no use to the others.
                NativePages.TrimHeap();
            }
            catch (Exception error)
            {
                failure = error;
            }
        }

        void Finish()
        {
            if (failure is null) completion.SetResult(result!);
            else completion.SetException(failure);
        }
    }
}
