---
cdiVersion: 0.5.0
kind: nvidia.com/gpu
devices:
    - name: "0"
      containerEdits:
        deviceNodes:
            - path: /dev/nvidia1
              hostPath: /mnt/driver/dev/nvidia1
              major: 195
              minor: 1
              fileMode: 420
              permissions: rwm
        hooks:
            - hookName: createRuntime
              path: /usr/bin/nvidia-cdi-hook
              args:
                - nvidia-cdi-hook
                - apply-cuda-memory-limits
                - --driver-root
                - /mnt/driver
                - --gpu-id
                - GPU-11111111-2222-3333-4444-555555555555
              env:
                - NVIDIA_CTK_DEBUG=false
    - name: "1"
      containerEdits:
        deviceNodes:
            - path: /dev/nvidia0
              hostPath: /mnt/driver/dev/nvidia0
              major: 195
              fileMode: 420
              permissions: rwm
        hooks:
            - hookName: createRuntime
              path: /usr/bin/nvidia-cdi-hook
              args:
                - nvidia-cdi-hook
                - apply-cuda-memory-limits
                - --driver-root
                - /mnt/driver
                - --gpu-id
                - GPU-aaaaaaaa-bbbb-cccc-dddd-eeeeeeeeeeee
              env:
                - NVIDIA_CTK_DEBUG=false
    - name: GPU-11111111-2222-3333-4444-555555555555
      containerEdits:
        deviceNodes:
            - path: /dev/nvidia1
              hostPath: /mnt/driver/dev/nvidia1
              major: 195
              minor: 1
              fileMode: 420
              permissions: rwm
        hooks:
            - hookName: createRuntime
              path: /usr/bin/nvidia-cdi-hook
              args:
                - nvidia-cdi-hook
                - apply-cuda-memory-limits
                - --driver-root
                - /mnt/driver
                - --gpu-id
                - GPU-11111111-2222-3333-4444-555555555555
              env:
                - NVIDIA_CTK_DEBUG=false
    - name: GPU-aaaaaaaa-bbbb-cccc-dddd-eeeeeeeeeeee
      containerEdits:
        deviceNodes:
            - path: /dev/nvidia0
              hostPath: /mnt/driver/dev/nvidia0
              major: 195
              fileMode: 420
              permissions: rwm
        hooks:
            - hookName: createRuntime
              path: /usr/bin/nvidia-cdi-hook
              args:
                - nvidia-cdi-hook
                - apply-cuda-memory-limits
                - --driver-root
                - /mnt/driver
                - --gpu-id
                - GPU-aaaaaaaa-bbbb-cccc-dddd-eeeeeeeeeeee
              env:
                - NVIDIA_CTK_DEBUG=false
    - name: all
      containerEdits:
        deviceNodes:
            - path: /dev/nvidia0
              hostPath: /mnt/driver/dev/nvidia0
              major: 195
              fileMode: 420
              permissions: rwm
            - path: /dev/nvidia1
              hostPath: /mnt/driver/dev/nvidia1
              major: 195
              minor: 1
              fileMode: 420
              permissions: rwm
        hooks:
            - hookName: createRuntime
              path: /usr/bin/nvidia-cdi-hook
              args:
                - nvidia-cdi-hook
                - apply-cuda-memory-limits
                - --driver-root
                - /mnt/driver
                - --gpu-id
                - GPU-11111111-2222-3333-4444-555555555555
              env:
                - NVIDIA_CTK_DEBUG=false
            - hookName: createRuntime
              path: /usr/bin/nvidia-cdi-hook
              args:
                - nvidia-cdi-hook
                - apply-cuda-memory-limits
                - --driver-root
                - /mnt/driver
                - --gpu-id
                - GPU-aaaaaaaa-bbbb-cccc-dddd-eeeeeeeeeeee
              env:
                - NVIDIA_CTK_DEBUG=false
containerEdits:
    env:
        - NVIDIA_CTK_LIBCUDA_DIR=/usr/lib64
        - NVIDIA_VISIBLE_DEVICES=void
    deviceNodes:
        - path: /dev/nvidia-uvm
          hostPath: /mnt/driver/dev/nvidia-uvm
          major: 510
          fileMode: 420
          permissions: rwm
        - path: /dev/nvidia-uvm-tools
          hostPath: /mnt/driver/dev/nvidia-uvm-tools
          major: 510
          minor: 1
          fileMode: 420
          permissions: rwm
        - path: /dev/nvidiactl
          hostPath: /mnt/driver/dev/nvidiactl
          major: 195
          minor: 255
          fileMode: 420
          permissions: rwm
    hooks:
        - hookName: createContainer
          path: /usr/bin/nvidia-cdi-hook
          args:
            - nvidia-cdi-hook
            - create-symlinks
            - --link
            - libcuda.so.1::/usr/lib64/libcuda.so
            - --link
            - libcuda.so.570.86.15::/usr/lib64/libcuda.so.1
            - --link
            - libnvidia-ml.so.570.86.15::/usr/lib64/libnvidia-ml.so.1
          env:
            - NVIDIA_CTK_DEBUG=false
        - hookName: createContainer
          path: /usr/bin/nvidia-cdi-hook
          args:
            - nvidia-cdi-hook
            - enable-cuda-compat
            - --host-driver-version=570.86.15
          env:
            - NVIDIA_CTK_DEBUG=false
        - hookName: createContainer
          path: /usr/bin/nvidia-cdi-hook
          args:
            - nvidia-cdi-hook
            - update-ldcache
            - --folder
            - /usr/lib64
          env:
            - NVIDIA_CTK_DEBUG=false
        - hookName: createContainer
          path: /usr/bin/nvidia-cdi-hook
          args:
            - nvidia-cdi-hook
            - disable-device-node-modification
          env:
            - NVIDIA_CTK_DEBUG=false
        - hookName: createContainer
          path: /usr/bin/nvidia-cdi-hook
          args:
            - nvidia-cdi-hook
            - update-application-profile
          env:
            - NVIDIA_CTK_DEBUG=false
    mounts:
        - hostPath: /mnt/driver/usr/bin/nvidia-smi
          containerPath: /usr/bin/nvidia-smi
          options:
            - ro
            - nosuid
            - nodev
            - rbind
            - rprivate
        - hostPath: /mnt/driver/usr/lib64/libcuda.so.570.86.15
          containerPath: /usr/lib64/libcuda.so.570.86.15
          options:
            - ro
            - nosuid
            - nodev
            - rbind
            - rprivate
        - hostPath: /mnt/driver/usr/lib64/libnvidia-ml.so.570.86.15
          containerPath: /usr/lib64/libnvidia-ml.so.570.86.15
          options:
            - ro
            - nosuid
            - nodev
            - rbind
            - rprivate
        - hostPath: /dev/null
          containerPath: /var/run/nvidia-container-devices/void
          options:
            - ro
            - nosuid
            - nodev
            - bind
